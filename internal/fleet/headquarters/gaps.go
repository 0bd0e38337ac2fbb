package headquarters

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/fleet"
	"outlog/outbox"
	"outlog/store"
)

// Headquarters counts lost events only where one log of a site ends and another begins. So a
// node always begins a new log if it lacks events that it has reported, or that headquarters
// needs again. Headquarters then records three things:
//
//   - How many events the node has pruned that headquarters does not have (recordPrunedEvents).
//   - How many events of the old log's backlog are recovered. They arrive in the new log, because
//     `outlog run` imports the rows that are left in the application's table. The rest is missing.
//   - Whether there is a gap, which is an unknown number of further missing events (recordGap).

// The kinds of Log.Gap.
const (
	// CaptureGap says that the log's node captured tables, and was replaced or restored.
	CaptureGap = "capture"
	// RestoreGap says that the log's node was gone before a restored headquarters heard from it.
	RestoreGap = "restore"
	// EarlierGap says that events may be missing before the log's start. The other kinds are about
	// events after its end. Only Dismiss clears an EarlierGap.
	EarlierGap = "earlier"
)

// unseenSinceRestoreSQL is true for a row of fleet_logs whose node has sent nothing since
// headquarters was restored.
const unheard = `seen_at < (SELECT restored_at FROM fleet_state)`

// backlog describes the unsent events that a log's node last reported.
type backlog struct {
	log    int64
	events int64
	// ids is sorted. For a long backlog, it has only the first and the last events.
	ids []string
	// isExact is false for a node of an older version, for which events is a difference of positions.
	counted bool
	// laterRows is how many outbox rows later logs have imported, up to the last row that is in
	// ids. Posted and captured events are not counted, because new ones arrive among the old rows.
	brought int64
}

// backlogEventsSQL computes backlog.events from a row of fleet_logs. The column backlog is
// negative for a node of an older version.
const backlogEvents = `CASE
	WHEN backlog >= 0 THEN backlog
	WHEN waits_since = 0 THEN held
	ELSE max(held, head - through) END`

// backlogIDsSQL computes backlog.ids, separated by spaces, from a row of fleet_logs.
const backlogIDs = `iif(backlog >= 0, backlog_ids, unsent || ' ' || iif(held > 0, refused_id, ''))`

func sortedIDs(text string) []string {
	return slices.Compact(slices.Sorted(strings.FieldsSeq(text)))
}

// countArrivedIDs returns how many of the backlog's ids have been imported from any log of the
// site.
func (b *backlog) arrived(ctx context.Context, q store.Querier, site string) (n int64, err error) {
	for _, id := range b.ids {
		has, err := hasArrived(ctx, q, site, id)
		if err != nil {
			return 0, err
		}
		if has {
			n++
		}
	}
	return n, nil
}

// estimateRecovered estimates how many events of the backlog have arrived, given how many of
// its listed ids have. The unlisted events lie between the listed ones, so laterRows includes
// them.
func (b *backlog) returned(arrived int64) int64 {
	missingIDs := int64(len(b.ids)) - arrived
	estimate := max(arrived, b.brought)
	upperBound := b.events - missingIDs
	return max(0, min(estimate, upperBound))
}

// saveRecovered stores how many events of the backlog have arrived. It never lowers the stored
// count.
func (b *backlog) store(ctx context.Context, tx *store.Tx, site string) error {
	arrived, err := b.arrived(ctx, tx, site)
	if err != nil {
		return err
	}

	_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = max(returned, ?) WHERE number = ?`,
		b.returned(arrived), b.log)
	return err
}

// outstandingBacklogs returns the backlogs of the site's other logs that have not arrived in
// full. Their laterRows does not include the rows of l.
func (l *siteLog) awaited(ctx context.Context, tx *store.Tx) ([]backlog, error) {
	scan := func(rows *sql.Rows, b *backlog) error {
		var ids string
		err := rows.Scan(&b.log, &b.events, &ids, &b.brought)
		b.ids = sortedIDs(ids)
		return err
	}

	return store.All(ctx, tx, scan, `
		SELECT number, `+backlogEvents+` AS events, `+backlogIDs+` AS ids,
			(SELECT coalesce(sum(taken_rows), 0) FROM fleet_logs WHERE site = ?1 AND number > l.number AND number < ?2)
		FROM fleet_logs l
		WHERE site = ?1 AND number <> ?2 AND events > max(returned, 0) AND trim(ids) <> ''`,
		l.site, l.number)
}

// isRow reports whether an event was imported from a row of an application's outbox.
func isRow(e *fleet.Event) bool {
	var headers map[string]string
	if err := json.Unmarshal([]byte(e.Headers), &headers); err != nil {
		return false
	}
	return headers[outbox.SourceRow] != ""
}

// recordRecoveredEvents updates the outstanding backlogs of other logs that list any of the
// events that l has just stored. rowCounts has the value of l.importedRows after each stored
// event.
func (l *siteLog) countReturned(ctx context.Context, tx *store.Tx, events []fleet.Event, taken []int64) error {
	awaited, err := l.awaited(ctx, tx)
	if err != nil {
		return err
	}

	for i := range awaited {
		b := &awaited[i]
		last := b.indexOfLastListed(events[:len(taken)])
		if last < 0 {
			continue
		}

		b.brought += taken[last]
		if err := b.store(ctx, tx, l.site); err != nil {
			return err
		}
	}
	return nil
}

// indexOfLastListed returns the index of the last event whose id is in b.ids, or -1.
func (b *backlog) indexOfLastListed(events []fleet.Event) int {
	for i := len(events) - 1; i >= 0; i-- {
		if _, isListed := slices.BinarySearch(b.ids, events[i].ID); isListed {
			return i
		}
	}
	return -1
}

// previousLog is headquarters' record of the log that a node leaves with VerbBegin.
type previousLog struct {
	number  int64 // It is 0 if headquarters does not have the log.
	lastSeq uint64
	head    int64
}

// backlogSurvives reports whether the node that sends the VerbBegin request still has this
// log's backlog, and so will send it in the new log. Pruned events are counted separately.
func (f previousLog) continuesIn(q *fleet.Question) bool {
	if f.number == 0 || q.Copy {
		return false
	}
	isAhead := q.From.Seq > f.lastSeq
	isIntact := q.From.Intact && q.Head >= f.head
	return isAhead || isIntact
}

// recordLosses records which events are missing between the site's earlier logs and its new log
// l.
func (l *siteLog) takeOver(ctx context.Context, tx *store.Tx, q *fleet.Question) error {
	var f previousLog
	if q.From != nil {
		// The previous log belongs to another site if the node is a copy with a token of its own.
		row := tx.QueryRowContext(ctx, `SELECT number, last_seq, head FROM fleet_logs WHERE name = ? AND log_id = ?`,
			q.From.Name, l.logID)
		if _, err := store.Found(row, &f.number, &f.lastSeq, &f.head); err != nil {
			return err
		}
	}

	if err := l.countPruned(ctx, tx, q, f); err != nil {
		return err
	}

	if f.continuesIn(q) {
		// Count the whole backlog as recovered.
		_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = `+backlogEvents+` WHERE number = ? AND site = ?`,
			f.number, l.site)
		return err
	}

	// Count the events of earlier backlogs that are already here, by their ids alone.
	awaited, err := l.awaited(ctx, tx)
	if err != nil {
		return err
	}
	for i := range awaited {
		awaited[i].brought = 0
		if err = awaited[i].store(ctx, tx, l.site); err != nil {
			return err
		}
	}
	return l.noteGap(ctx, tx, q, f)
}

// recordPrunedEvents records that the new log l starts after req.PrevPosition, and how many of
// the events up to that position headquarters will never receive.
func (l *siteLog) countPruned(ctx context.Context, tx *store.Tx, q *fleet.Question, f previousLog) error {
	continues, err := kept(ctx, tx, q)
	if err != nil {
		return err
	}

	var history directoryHistory
	err = tx.QueryRowContext(ctx, `
		SELECT coalesce(max(through), 0), coalesce(max(missing_through = ?3 AND pruned > 0), 0), count(*)
		FROM fleet_logs
		WHERE site = ?1 AND log_id = ?2`,
		l.site, l.logID, q.Prev).Scan(&history.maxPosition, &history.lossRecorded, &history.logCount)
	if err != nil {
		return err
	}

	var loss prunedLoss
	if !continues && !history.lossRecorded {
		loss = estimatePrunedLoss(q, f, history)
	}

	// Stop expecting the previous log's last event if the node may have pruned it, or resumes
	// directly after it.
	if q.Prev > 0 && (!continues || l.before == q.Last.ID) {
		l.before = ""
	}
	l.through = q.Prev

	_, err = tx.ExecContext(ctx, `
		UPDATE fleet_logs
		SET through = ?, before_event_id = ?, pruned = ?, missing_after = ?, missing_through = ?, gap = ?
		WHERE number = ?`,
		q.Prev, l.before, loss.events, loss.after, loss.through, loss.gap, l.number)
	return err
}

// directoryHistory summarizes the logs that a site has sent from one data directory.
type directoryHistory struct {
	maxPosition int64
	logCount    int // It includes the new log.

	// lossRecorded is true if an earlier VerbBegin, whose response was lost, has recorded the same
	// loss.
	lossRecorded bool
}

// prunedLoss describes the events that a node has pruned and headquarters does not have.
type prunedLoss struct {
	events         int64
	gap            string // It is EarlierGap if an unknown number of further events may be missing.
	after, through int64  // The missing events lie in this range of positions.
}

// estimatePrunedLoss works out which events are missing before the log that req begins. It uses
// sequence numbers where it can, because a backup leaves gaps in the positions.
func estimatePrunedLoss(req *fleet.Question, previous previousLog, history directoryHistory) prunedLoss {
	var loss prunedLoss
	receivedThrough := history.maxPosition
	reported := req.From
	wasSiteBefore := req.Seq > 1 || history.logCount > 1

	switch {
	case previous.number != 0:
		// Both ends know the previous log.
		loss.events = reported.Lost(previous.lastSeq)

	case reported != nil && reported.First > 0:
		// The previous log began after headquarters' backup, so headquarters has none of its events. It
		// may lack events of even earlier logs too.
		receivedThrough = min(receivedThrough, reported.After)
		loss.events = reported.Lost(reported.First - 1)
		if reported.First > 1 && min(reported.After, req.Prev) > receivedThrough {
			loss.gap = EarlierGap
		}

	case counts(req) && wasSiteBefore:
		// The node no longer knows which events it has sent.
		if req.Prev > receivedThrough {
			loss.gap = EarlierGap
		}

	default:
		// The node is a new site, or runs an older version that reports only positions.
		loss.events = max(0, req.Prev-receivedThrough)
	}

	if loss.events > 0 || loss.gap != "" {
		loss.after = max(0, min(receivedThrough, req.Prev-loss.events))
		loss.through = req.Prev
	}
	return loss
}

// recordGap sets a gap on the log that the site used before the new log l, if the old log's
// node may have had events that it never reported. If that node sends another request, the gap
// is cleared, because l then comes from a copy and nothing was lost.
func (l *siteLog) noteGap(ctx context.Context, tx *store.Tx, q *fleet.Question, f previousLog) error {
	// Find the log that was seen last, ignoring the empty logs of this directory. A node of an
	// older version did not say whether it captures tables, so the new node's report stands in.
	var oldLogNumber int64
	var isSameDirectory, capturesTables, unseenSinceRestore bool
	row := tx.QueryRowContext(ctx, `
		SELECT number, log_id = ?3, iif(backlog < 0, ?4, captures), `+unheard+`
		FROM fleet_logs
		WHERE site = ?1 AND number <> ?2 AND NOT (log_id = ?3 AND last_seq < first_seq)
		ORDER BY seen_at DESC, number DESC
		LIMIT 1`,
		l.site, l.number, l.logID, q.Report != nil && q.Report.Captures)
	found, err := store.Found(row, &oldLogNumber, &isSameDirectory, &capturesTables, &unseenSinceRestore)
	if err != nil {
		return err
	}

	lacksPreviousLog := f.number == 0
	if !found {
		// There is no old log to mark. If the node had one, the gap goes on the new log.
		nodeHasHistory := q.Copy || (q.From != nil && q.From.First > 1)
		if nodeHasHistory && lacksPreviousLog {
			return setGap(ctx, tx, l.number, EarlierGap)
		}
		return nil
	}

	sentInUnknownLog := q.Seq > 1 && lacksPreviousLog
	switch {
	case isSameDirectory && !counts(q):
		return nil // A node of an older version does not say whether it is ahead of headquarters.
	case unseenSinceRestore || sentInUnknownLog:
		return setGap(ctx, tx, oldLogNumber, RestoreGap)
	case capturesTables:
		return setGap(ctx, tx, oldLogNumber, CaptureGap)
	}
	return nil
}

// setGap stores a log's kind of gap. It never overwrites an EarlierGap.
func setGap(ctx context.Context, tx *store.Tx, logNumber int64, gap string) error {
	_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET gap = ? WHERE number = ? AND gap <> ?`,
		gap, logNumber, EarlierGap)
	return err
}

// reportsBacklog reports whether a request has an exact count of its node's backlog. Requests
// from older versions do not.
func counts(q *fleet.Question) bool { return q.Report != nil && q.Report.Backlog != nil }

// computeLosses sets MissingEvents and Gap in each of the site's logs. It also removes the
// empty logs that failed starts have left behind from s.Logs.
func (s *Site) findGaps(ctx context.Context, q store.Querier, now time.Time) error {
	var shown []Log
	for i := range s.Logs {
		l := &s.Logs[i]
		latest := &s.Logs[len(s.Logs)-1]
		isAbandoned := l != latest && !runConcurrently(l, latest, now)

		missing, err := s.countMissingEvents(ctx, q, l, isAbandoned)
		if err != nil {
			return err
		}
		l.MissingEvents = missing

		// Nothing is missing after the end of a log whose node is still sending.
		if !isAbandoned && l.Gap != EarlierGap {
			l.Gap = ""
		}

		isLeftover := isAbandoned && l.empty && l.MissingEvents <= 0 && l.Gap == ""
		if !isLeftover {
			shown = append(shown, *l)
		}
	}

	s.Logs = append(s.Logs[:0], shown...)
	return nil
}

// countMissingEvents returns how many events of a log headquarters lacks and no node will send.
// isAbandoned is true if a later log has replaced the log.
func (s *Site) countMissingEvents(ctx context.Context, q store.Querier, l *Log, isAbandoned bool) (int64, error) {
	var missing int64

	// Events that were pruned before the node first became a site are not a loss.
	hasEarlierLog := slices.ContainsFunc(s.Logs, func(other Log) bool {
		return other.LogID == l.LogID && other.number < l.number
	})
	if l.firstSeq > 1 || hasEarlierLog {
		missing = l.pruned
	}

	// Add the events that vanished when a node of an older version was restored.
	if l.lost > 0 {
		arrived, err := hasArrived(ctx, q, s.Name, l.lostIDs)
		if err != nil {
			return 0, err
		}
		if !arrived {
			missing += l.lost
		}
	}

	// Add the part of the last backlog that no other log has delivered.
	if isAbandoned && l.backlog.events > 0 {
		recovered, err := s.returned(ctx, q, l)
		if err != nil {
			return 0, err
		}
		missing += max(0, l.backlog.events-recovered)
	}
	return missing, nil
}

// countRecovered returns how many events of a log's backlog have arrived in other logs.
func (s *Site) returned(ctx context.Context, q store.Querier, l *Log) (int64, error) {
	if l.returned >= 0 {
		return l.returned, nil
	}

	// No count is stored. Either the node kept running after the next log began, or an older
	// version of headquarters handled that VerbBegin.
	b := l.backlog
	b.ids = sortedIDs(l.backlogIDs)
	arrived, err := b.arrived(ctx, q, s.Name)
	if err != nil {
		return 0, err
	}

	// A node of an older version lists only the two ends of its backlog. If both have arrived, so
	// has the rest. The oldest versions list no ids, so for them a copy of the same log must have
	// reached the backlog's last position.
	if !b.counted && arrived == int64(len(b.ids)) {
		listsIDs := l.unsent != ""
		copyHasCaughtUp := slices.ContainsFunc(s.Logs, func(other Log) bool {
			return other.LogID == l.LogID && other.Position >= l.head
		})
		if listsIDs || copyHasCaughtUp {
			b.brought = b.events
		}
	}
	return b.returned(arrived), nil
}

// Dismiss accepts a site's missing events and gaps, and returns the number of missing events.
// It also clears the warnings about renamed events and rejected tokens. A later login with such
// a token is no longer attributed to the site. A later loss is reported again.
//
// Errors: ErrUnknownSite, ErrOldSchema.
func Dismiss(ctx context.Context, db *store.DB, site string) (events int64, err error) {
	err = change(ctx, db, func(tx *store.Tx, version int) error {
		sites, err := Sites(ctx, tx, site, tx.Now())
		if err != nil {
			return err
		}
		if site == "" || len(sites) == 0 {
			return fmt.Errorf("%w: %s", ErrUnknown, site)
		}

		events = sites[0].MissingEvents
		for _, l := range sites[0].Logs {
			_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET dismissed = ?, renamed_at = 0 WHERE number = ?`,
				l.MissingEvents, l.number)
			if err != nil {
				return err
			}
		}

		if version != migrated {
			return nil
		}
		return execAll(ctx, tx, []any{site},
			`UPDATE fleet_logs SET gap = '' WHERE site = ?`,
			`DELETE FROM fleet_old_tokens WHERE site = ? AND rejected_at > 0`)
	})
	return events, err
}
