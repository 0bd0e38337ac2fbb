package headquarters

import (
	"context"
	"database/sql"
	"encoding/json"
	"slices"
	"strings"

	"outlog/internal/fleet"
	"outlog/outbox"
	"outlog/store"
)

// This file counts how much of a lost backlog is recovered. A node that loses its local log imports
// the rows in the application's outbox again. Its unsent events then arrive in a later site log.
//
// A node reports up to 128 ids from each end of its backlog, and as many ids of parked events.
// Headquarters looks them up. The middle of a long backlog has no reported ids. So when a reported id
// arrives, headquarters assumes that the outbox rows before it were part of the backlog too. Posted
// and captured events do not count, because new ones arrive among the old rows.

// recoveryNotCounted is stored in place of a backlog's count of recovered events if no count
// has been made since the node's last report.
const recoveryNotCounted = -1

// backlog describes the unsent events that a log's node last reported.
type backlog struct {
	// logNumber identifies the site log in which the node reported the backlog.
	logNumber int64
	// events is the number of unsent events.
	events int64
	// ids is sorted. For a long backlog, it has only the first and the last events.
	ids []string
	// isFromLegacyNode is true if events is only a difference of positions.
	isFromLegacyNode bool
}

// backlogEventsSQL computes backlog.events from a row of fleet_logs. A legacy node does not report
// that number, so its column backlog is negative. Its backlog is estimated from its parked events
// (`held`) and, if an event waits, from the positions that headquarters has not reached.
const backlogEventsSQL = `CASE
	WHEN backlog >= 0 THEN backlog
	WHEN waits_since = 0 THEN held
	ELSE max(held, head - through) END`

// backlogIDsSQL computes backlog.ids, separated by spaces, from a row of fleet_logs. For a legacy
// node, they are the first and the last unsent id (`unsent`), and that of a refused event.
const backlogIDsSQL = `iif(backlog >= 0, backlog_ids, unsent || ' ' || iif(held > 0, refused_id, ''))`

// sortedIDs splits a space-separated list of event ids, sorts it, and removes duplicates.
func sortedIDs(text string) []string {
	return slices.Compact(slices.Sorted(strings.FieldsSeq(text)))
}

// updateRecoveredCount stores how many events of the backlog have arrived in other site logs. estimate
// is the caller's guess at that count, or 0 if it has none. A higher stored count (`returned`) stays.
func (b *backlog) updateRecoveredCount(ctx context.Context, tx *store.Tx, site string, estimate int64) error {
	arrivedCount, err := countImported(ctx, tx, site, b.ids)
	if err != nil {
		return err
	}

	// Correct the estimate with the reported ids. Each id that has arrived is a recovered event, and
	// each id that has not arrived is a missing one.
	missingCount := int64(len(b.ids)) - arrivedCount
	atLeast := arrivedCount
	atMost := max(0, b.events-missingCount)
	recovered := min(max(estimate, atLeast), atMost)

	_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = max(returned, ?) WHERE number = ?`,
		recovered, b.logNumber)
	return err
}

// outstandingBacklogs returns the backlogs of the site's other logs, whose events may still arrive
// in l. It skips a backlog that is fully recovered, or that has no ids.
func (l *siteLog) outstandingBacklogs(ctx context.Context, tx *store.Tx) ([]backlog, error) {
	scan := func(rows *sql.Rows, b *backlog) error {
		var ids string
		err := rows.Scan(&b.logNumber, &b.events, &ids)
		b.ids = sortedIDs(ids)
		return err
	}

	const recoveredEvents = `max(returned, 0)` // The column is -1 if no count has been made.
	return store.All(ctx, tx, scan, `
		SELECT number, `+backlogEventsSQL+` AS events, `+backlogIDsSQL+` AS ids
		FROM fleet_logs
		WHERE site = ? AND number <> ? AND events > `+recoveredEvents+` AND trim(ids) <> ''`,
		l.site, l.number)
}

// isFromOutboxRow reports whether an event was imported from a row of an application's outbox.
func isFromOutboxRow(e *fleet.Event) bool {
	var headers map[string]string
	if err := json.Unmarshal([]byte(e.Headers), &headers); err != nil {
		return false
	}
	return headers[outbox.SourceRow] != ""
}

// recountBacklogsByID stores, for each of the site's other logs, how many of its unsent events have
// arrived since. It counts only the events whose ids the node has reported.
func (l *siteLog) recountBacklogsByID(ctx context.Context, tx *store.Tx) error {
	backlogs, err := l.outstandingBacklogs(ctx, tx)
	if err != nil {
		return err
	}

	const noEstimate = 0
	for _, b := range backlogs {
		if err := b.updateRecoveredCount(ctx, tx, l.site, noEstimate); err != nil {
			return err
		}
	}
	return nil
}

// recordRecoveredEvents checks whether the events just stored in l were left unsent by another site
// log. If so, it raises that log's count of recovered events.
func (l *siteLog) recordRecoveredEvents(ctx context.Context, tx *store.Tx, stored []storedEvent) error {
	backlogs, err := l.outstandingBacklogs(ctx, tx)
	if err != nil {
		return err
	}

	for _, b := range backlogs {
		lastMatch, found := b.findLastMatch(stored)
		if !found {
			continue
		}

		// A long backlog lists only its first and last ids. So assume that it also contained every outbox
		// row that later logs have imported, up to lastMatch. Suppose b is from log 1, and l is log 3. If
		// log 2 has imported 30 outbox rows, and l has imported 50 up to lastMatch, the estimate is 80.
		rowsInLogsBetween, err := countOutboxRowsBetween(ctx, tx, l.site, b.logNumber, l.number)
		if err != nil {
			return err
		}
		estimate := rowsInLogsBetween + lastMatch.outboxRowsSinceLogBegan

		if err := b.updateRecoveredCount(ctx, tx, l.site, estimate); err != nil {
			return err
		}
	}
	return nil
}

// findLastMatch returns the last of the events whose id the backlog lists.
func (b *backlog) findLastMatch(events []storedEvent) (_ storedEvent, found bool) {
	for _, event := range slices.Backward(events) {
		if _, isListed := slices.BinarySearch(b.ids, event.id); isListed {
			return event, true
		}
	}
	return storedEvent{}, false
}

// countOutboxRowsBetween counts the events from outbox rows in the site logs that began after the log
// afterLog and before the log beforeLog.
func countOutboxRowsBetween(
	ctx context.Context, tx *store.Tx, site string, afterLog, beforeLog int64,
) (count int64, err error) {
	err = tx.QueryRowContext(ctx, `
		SELECT coalesce(sum(taken_rows), 0) FROM fleet_logs
		WHERE site = ? AND number > ? AND number < ?`,
		site, afterLog, beforeLog).Scan(&count)
	return count, err
}
