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

// backlog describes the unsent events that a log's node last reported.
type backlog struct {
	// logNumber identifies the site log in which the node reported the backlog.
	logNumber int64
	// events is the number of unsent events.
	events int64
	// ids is sorted. For a long backlog, it has only the first and the last events.
	ids []string
	// isExact is false for a node of an older version, for which events is a difference of
	// positions.
	isExact bool
	// laterRows estimates how much of a long backlog has arrived. It counts the outbox rows in later
	// site logs, up to the last row that is in ids. Posted and captured events do not count, because
	// new ones arrive among the old rows.
	laterRows int64
}

// backlogEventsSQL computes backlog.events from a row of fleet_logs. The column backlog is
// negative for a node of an older version.
const backlogEventsSQL = `CASE
	WHEN backlog >= 0 THEN backlog
	WHEN waits_since = 0 THEN held
	ELSE max(held, head - through) END`

// backlogIDsSQL computes backlog.ids, separated by spaces, from a row of fleet_logs.
const backlogIDsSQL = `iif(backlog >= 0, backlog_ids, unsent || ' ' || iif(held > 0, refused_id, ''))`

// sortedIDs splits a space-separated list of event ids, sorts it, and removes duplicates.
func sortedIDs(text string) []string {
	return slices.Compact(slices.Sorted(strings.FieldsSeq(text)))
}

// countArrivedIDs returns how many of the backlog's ids have been imported from any log of the
// site.
func (b *backlog) countArrivedIDs(ctx context.Context, q store.Querier, site string) (n int64, err error) {
	for _, id := range b.ids {
		isImported, err := allImported(ctx, q, site, id)
		if err != nil {
			return 0, err
		}
		if isImported {
			n++
		}
	}
	return n, nil
}

// estimateRecovered estimates how many events of the backlog have arrived in later site logs.
// arrivedIDs is how many of b.ids have arrived.
//
// A node reports no ids for the middle of a long backlog, so those events cannot be looked up.
// Instead, each outbox row counted in b.laterRows is assumed to be an event of the backlog. The
// estimate is capped, because the reported ids that have not arrived are known to be missing.
func (b *backlog) estimateRecovered(arrivedIDs int64) int64 {
	missingIDs := int64(len(b.ids)) - arrivedIDs
	estimate := max(arrivedIDs, b.laterRows)
	upperBound := b.events - missingIDs
	return max(0, min(estimate, upperBound))
}

// saveRecovered stores how many events of the backlog have arrived in other site logs. It never
// lowers the stored count, which is the column `returned`.
func (b *backlog) saveRecovered(ctx context.Context, tx *store.Tx, site string) error {
	arrivedIDs, err := b.countArrivedIDs(ctx, tx, site)
	if err != nil {
		return err
	}

	_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = max(returned, ?) WHERE number = ?`,
		b.estimateRecovered(arrivedIDs), b.logNumber)
	return err
}

// outstandingBacklogs returns the backlogs of the site's other logs, whose events may still arrive
// in l. It skips a backlog that is fully recovered, or that has no ids.
func (l *siteLog) outstandingBacklogs(ctx context.Context, tx *store.Tx) ([]backlog, error) {
	scan := func(rows *sql.Rows, b *backlog) error {
		var ids string
		err := rows.Scan(&b.logNumber, &b.events, &ids, &b.laterRows)
		b.ids = sortedIDs(ids)
		return err
	}

	// `later_rows` counts the outbox rows of the logs that began after the other log and before l.
	// `returned` counts the backlog's events that have arrived, and is -1 before the first count.
	return store.All(ctx, tx, scan, `
		SELECT number, `+backlogEventsSQL+` AS events, `+backlogIDsSQL+` AS ids,
			(SELECT coalesce(sum(taken_rows), 0) FROM fleet_logs
				WHERE site = ?1 AND number > other.number AND number < ?2) AS later_rows
		FROM fleet_logs other
		WHERE site = ?1 AND number <> ?2 AND events > max(returned, 0) AND trim(ids) <> ''`,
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

// recordRecoveredEvents counts the events just stored in l as recovered if they belong to the
// backlog of another site log. Such events arrive when a node loses its local log, and imports the
// application's outbox rows again.
//
// runningRowCounts[i] is the value of l.importedRows after storedEvents[i].
func (l *siteLog) recordRecoveredEvents(
	ctx context.Context, tx *store.Tx, storedEvents []fleet.Event, runningRowCounts []int64,
) error {
	backlogs, err := l.outstandingBacklogs(ctx, tx)
	if err != nil {
		return err
	}

	for i := range backlogs {
		b := &backlogs[i]
		lastRecovered := b.indexOfLastReported(storedEvents)
		if lastRecovered < 0 {
			continue
		}

		// A node reports up to 128 ids from each end of its backlog, and none from the middle. So
		// assume that all outbox rows that l has imported up to this event belong to the backlog
		// too.
		//
		// Adding l's running total counts nothing twice: outstandingBacklogs has just computed
		// b.laterRows, and left out l's rows.
		b.laterRows += runningRowCounts[lastRecovered]
		if err := b.saveRecovered(ctx, tx, l.site); err != nil {
			return err
		}
	}
	return nil
}

// indexOfLastReported returns the index in events of the last event that the node has reported as
// unsent (b.ids), or -1 if there is none.
func (b *backlog) indexOfLastReported(events []fleet.Event) int {
	for i := len(events) - 1; i >= 0; i-- {
		if _, isReported := slices.BinarySearch(b.ids, events[i].ID); isReported {
			return i
		}
	}
	return -1
}
