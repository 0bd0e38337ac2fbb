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
const backlogEvents = `CASE WHEN backlog >= 0 THEN backlog WHEN waits_since = 0 THEN held ELSE max(held, head - through) END`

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
	absent := int64(len(b.ids)) - arrived
	return max(0, min(max(arrived, b.brought), b.events-absent))
}

// saveRecovered stores how many events of the backlog have arrived. It never lowers the stored
// count.
func (b *backlog) store(ctx context.Context, tx *store.Tx, site string) error {
	arrived, err := b.arrived(ctx, tx, site)
	if err == nil {
		_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = max(returned, ?) WHERE number = ?`, b.returned(arrived), b.log)
	}
	return err
}

// outstandingBacklogs returns the backlogs of the site's other logs that have not arrived in
// full. Their laterRows does not include the rows of l.
func (l *siteLog) awaited(ctx context.Context, tx *store.Tx) ([]backlog, error) {
	return store.All(ctx, tx, func(rows *sql.Rows, b *backlog) error {
		var ids string
		err := rows.Scan(&b.log, &b.events, &ids, &b.brought)
		b.ids = sortedIDs(ids)
		return err
	}, `SELECT number, `+backlogEvents+` AS events, `+backlogIDs+` AS ids,
			(SELECT coalesce(sum(taken_rows), 0) FROM fleet_logs WHERE site = ?1 AND number > l.number AND number < ?2)
		FROM fleet_logs l WHERE site = ?1 AND number <> ?2 AND events > max(returned, 0) AND trim(ids) <> ''`, l.site, l.number)
}

// isRow reports whether an event was imported from a row of an application's outbox.
func isRow(e *fleet.Event) bool {
	var headers map[string]string
	return json.Unmarshal([]byte(e.Headers), &headers) == nil && headers[outbox.SourceRow] != ""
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
		for last := len(taken) - 1; last >= 0; last-- {
			if _, named := slices.BinarySearch(b.ids, events[last].ID); named {
				b.brought += taken[last]
				if err := b.store(ctx, tx, l.site); err != nil {
					return err
				}
				break
			}
		}
	}
	return nil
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
	if q.From != nil { // it is another site's if the node is a copy with a token of its own
		_, err := store.Found(tx.QueryRowContext(ctx, `SELECT number, last_seq, head FROM fleet_logs WHERE name = ? AND log_id = ?`, q.From.Name, l.logID), &f.number, &f.lastSeq, &f.head)
		if err != nil {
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
	var has int64    // the highest position of this directory
	var counted bool // by a Begin whose response was lost
	var logs int     // of this directory, with l
	err = tx.QueryRowContext(ctx, `SELECT coalesce(max(through), 0), coalesce(max(missing_through = ?3 AND pruned > 0), 0), count(*) FROM fleet_logs
		WHERE site = ?1 AND log_id = ?2`, l.site, l.logID, q.Prev).Scan(&has, &counted, &logs)
	if err != nil {
		return err
	}
	var pruned int64
	var gap string
	switch from := q.From; {
	case continues || counted:
		pruned = 0 // nothing lies in between, or it is recorded already
	case f.number != 0:
		pruned = from.Lost(f.lastSeq)
	case from != nil && from.First > 0: // that log began after headquarters' backup
		has = min(has, from.After)
		pruned = from.Lost(from.First - 1)
		if from.First > 1 && min(from.After, q.Prev) > has {
			gap = EarlierGap
		}
	case counts(q) && (q.Seq > 1 || logs > 1): // it has been a site before, and does not know what it sent then
		if q.Prev > has {
			gap = EarlierGap
		}
	default: // a node that becomes a site, or an older one, which gives only positions
		pruned = max(0, q.Prev-has)
	}
	var after, through int64
	if pruned > 0 || gap != "" {
		after, through = max(0, min(has, q.Prev-pruned)), q.Prev
	}
	if q.Prev > 0 && (!continues || l.before == q.Last.ID) {
		l.before = "" // this log has it, or it may be among the pruned ones
	}
	l.through = q.Prev
	_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET through = ?, before_event_id = ?, pruned = ?, missing_after = ?, missing_through = ?, gap = ? WHERE number = ?`,
		q.Prev, l.before, pruned, after, through, gap, l.number)
	return err
}

// recordGap sets a gap on the log that the site used before the new log l, if the old log's
// node may have had events that it never reported. If that node sends another request, the gap
// is cleared, because l then comes from a copy and nothing was lost.
func (l *siteLog) noteGap(ctx context.Context, tx *store.Tx, q *fleet.Question, f previousLog) error {
	var before int64
	var sameDirectory, captures, isUnheard bool
	found, err := store.Found(tx.QueryRowContext(ctx, `SELECT number, log_id = ?3, iif(backlog < 0, ?4, captures), `+unheard+`
		FROM fleet_logs WHERE site = ?1 AND number <> ?2 AND NOT (log_id = ?3 AND last_seq < first_seq) ORDER BY seen_at DESC, number DESC LIMIT 1`,
		l.site, l.number, l.logID, q.Report != nil && q.Report.Captures), &before, &sameDirectory, &captures, &isUnheard)
	forgotten := q.Seq > 1 && f.number == 0 // the node has sent in a log that headquarters does not have
	var gap string
	switch {
	case err == nil && !found && f.number == 0 && (q.Copy || (q.From != nil && q.From.First > 1)):
		before, gap = l.number, EarlierGap
	case !found, sameDirectory && !counts(q): // an older node does not say whether it is ahead
		return err
	case isUnheard || forgotten:
		gap = RestoreGap
	case captures:
		gap = CaptureGap
	default:
		return nil
	}
	_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET gap = ? WHERE number = ? AND gap <> ?`, gap, before, EarlierGap)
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
		l, last := &s.Logs[i], &s.Logs[len(s.Logs)-1]
		rejoined := slices.ContainsFunc(s.Logs, func(o Log) bool { return o.LogID == l.LogID && o.number < l.number })
		if l.firstSeq > 1 || rejoined { // else they were pruned before the node first became a site
			l.MissingEvents = l.pruned
		}
		if l.lost > 0 {
			arrived, err := hasArrived(ctx, q, s.Name, l.lostIDs)
			if err != nil {
				return err
			}
			if !arrived {
				l.MissingEvents += l.lost
			}
		}
		abandoned := l != last && !runConcurrently(l, last, now)
		if !abandoned && l.Gap != EarlierGap {
			l.Gap = ""
		}
		if abandoned && l.backlog.events > 0 {
			returned, err := s.returned(ctx, q, l)
			if err != nil {
				return err
			}
			l.MissingEvents += max(0, l.backlog.events-returned)
		}
		if !abandoned || !l.empty || l.MissingEvents > 0 || l.Gap != "" {
			shown = append(shown, *l)
		}
	}
	s.Logs = append(s.Logs[:0], shown...)
	return nil
}

// countRecovered returns how many events of a log's backlog have arrived in other logs.
func (s *Site) returned(ctx context.Context, q store.Querier, l *Log) (int64, error) {
	b := l.backlog
	if l.returned >= 0 {
		return l.returned, nil
	}
	// The node outlived the start of the next log, or an older headquarters saw that start.
	b.ids = sortedIDs(l.backlogIDs)
	arrived, err := b.arrived(ctx, q, s.Name)
	// The oldest nodes name no event, so only a copy of the same log can be compared, by position.
	passed := l.unsent != "" || slices.ContainsFunc(s.Logs, func(o Log) bool { return o.LogID == l.LogID && o.Position >= l.head })
	if !b.counted && passed && arrived == int64(len(b.ids)) {
		b.brought = b.events
	}
	return b.returned(arrived), err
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
			if _, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET dismissed = ?, renamed_at = 0 WHERE number = ?`, l.MissingEvents, l.number); err != nil {
				return err
			}
		}
		if version != migrated {
			return nil
		}
		return execAll(ctx, tx, []any{site}, `UPDATE fleet_logs SET gap = '' WHERE site = ?`, `DELETE FROM fleet_old_tokens WHERE site = ? AND rejected_at > 0`)
	})
	return events, err
}
