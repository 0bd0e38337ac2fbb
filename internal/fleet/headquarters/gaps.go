package headquarters

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/fleet"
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
const unseenSinceRestoreSQL = `seen_at < (SELECT restored_at FROM fleet_state)`

// previousLog is headquarters' record of the log that a node leaves with VerbBegin.
type previousLog struct {
	number  int64
	lastSeq uint64
	head    int64
}

// isKnown reports whether headquarters has the log.
func (p previousLog) isKnown() bool { return p.number != 0 }

// backlogSurvives reports whether a node still has the unsent events that it reported in its
// previous site log, p. The node then sends them in the new site log that req begins.
func (p previousLog) backlogSurvives(req *fleet.Request) bool {
	if !p.isKnown() || req.IsCopy {
		return false
	}

	if req.PreviousLog.LastSeq > p.lastSeq {
		return true // The node is ahead, so headquarters was restored, and the node was not.
	}

	// The head is the highest position in the node's own log. A restore of the node would lower it.
	return req.PreviousLog.Intact && req.Head >= p.head
}

// recordLosses records which events are missing when a node begins the new site log l. There are
// three kinds: events that the node has pruned, events that it reported as unsent and no longer
// has, and a gap, which is an unknown number of events that it never reported.
func (l *siteLog) recordLosses(ctx context.Context, tx *store.Tx, req *fleet.Request) error {
	var previous previousLog
	if req.PreviousLog != nil {
		// The previous log belongs to another site if the node is a copy with a token of its own.
		row := tx.QueryRowContext(ctx, `SELECT number, last_seq, head FROM fleet_logs WHERE name = ? AND log_id = ?`,
			req.PreviousLog.Name, l.logID)
		if _, err := store.Found(row, &previous.number, &previous.lastSeq, &previous.head); err != nil {
			return err
		}
	}

	if err := l.recordPrunedEvents(ctx, tx, req, previous); err != nil {
		return err
	}

	if previous.backlogSurvives(req) {
		// The node will send its whole backlog, so count all of it as recovered (column `returned`).
		_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = `+backlogEventsSQL+` WHERE number = ? AND site = ?`,
			previous.number, l.site)
		return err
	}

	if err := l.recountBacklogsByID(ctx, tx); err != nil {
		return err
	}
	return l.recordGap(ctx, tx, req, previous.isKnown())
}

// recountBacklogsByID stores, for each other log of the site, how many of its unsent events have
// arrived since. It counts only the events whose ids that log has reported.
func (l *siteLog) recountBacklogsByID(ctx context.Context, tx *store.Tx) error {
	backlogs, err := l.outstandingBacklogs(ctx, tx)
	if err != nil {
		return err
	}
	for i := range backlogs {
		backlogs[i].laterRows = 0 // This turns off the estimate for events without a reported id.
		if err = backlogs[i].saveRecovered(ctx, tx, l.site); err != nil {
			return err
		}
	}
	return nil
}

// recordPrunedEvents records, for a new site log, how many events the node has pruned and
// headquarters lacks. It also sets that log's cursor to its starting point, req.PrevPosition.
func (l *siteLog) recordPrunedEvents(ctx context.Context, tx *store.Tx, req *fleet.Request, previous previousLog) error {
	resumesAtCursor, err := hasLastConfirmed(ctx, tx, req)
	if err != nil {
		return err
	}

	history, err := l.readDirectoryHistory(ctx, tx, req.PrevPosition)
	if err != nil {
		return err
	}

	var loss prunedLoss
	if !resumesAtCursor && !history.lossRecorded {
		loss = estimatePrunedLoss(req, previous, history)
	}

	// The new site log counts as diverged if a new event arrives before the previous log's last
	// event has arrived again. Turn that check off unless the node is expected to resend that
	// event.
	if !mustResend(l.previousLastEventID, req, resumesAtCursor) {
		l.previousLastEventID = ""
	}
	l.maxPosition = req.PrevPosition

	_, err = tx.ExecContext(ctx, `
		UPDATE fleet_logs
		SET through = ?, before_event_id = ?, pruned = ?, missing_after = ?, missing_through = ?, gap = ?
		WHERE number = ?`,
		req.PrevPosition, l.previousLastEventID, loss.events, loss.after, loss.through, loss.gap, l.number)
	return err
}

// mustResend reports whether a node is expected to send an event again in the new site log that req
// begins. resumesAtCursor is true if that site log starts directly after req.LastConfirmed.
func mustResend(eventID string, req *fleet.Request, resumesAtCursor bool) bool {
	if req.PrevPosition <= 0 {
		return true // The node sends its whole log.
	}
	if !resumesAtCursor {
		return false // The node may have pruned the event.
	}
	resumesAfterEvent := eventID == req.LastConfirmed.ID
	return !resumesAfterEvent
}

// directoryHistory summarizes the logs that a site has sent from one data directory.
type directoryHistory struct {
	maxPosition int64
	logCount    int // It includes the new log.

	// lossRecorded is true if an earlier VerbBegin, whose response was lost, has recorded the same
	// loss.
	lossRecorded bool
}

// readDirectoryHistory summarizes the site logs that come from the same data directory (log_id) as
// the new log l, which starts after startPosition.
func (l *siteLog) readDirectoryHistory(
	ctx context.Context, tx *store.Tx, startPosition int64,
) (history directoryHistory, err error) {
	err = tx.QueryRowContext(ctx, `
		SELECT coalesce(max(through), 0) AS max_position,
			coalesce(max(missing_through = ? AND pruned > 0), 0) AS any_has_recorded_this_loss,
			count(*)
		FROM fleet_logs
		WHERE site = ? AND log_id = ?`,
		startPosition, l.site, l.logID).Scan(&history.maxPosition, &history.lossRecorded, &history.logCount)
	return history, err
}

// prunedLoss describes the events that a node has pruned and headquarters does not have.
type prunedLoss struct {
	events         int64
	gap            string // It is EarlierGap if an unknown number of further events may be missing.
	after, through int64  // The missing events lie in this range of positions.
}

// estimatePrunedLoss estimates which events are lost when req begins a new site log. The node has
// pruned its events up to req.PrevPosition, and headquarters may lack some of them. If they cannot
// be counted, the result has an EarlierGap.
//
// The previous site log has two records: headquarters has storedLog, and the node reports
// req.PreviousLog. Either may be absent.
//
// It counts by sequence numbers where it can, because a backup leaves holes in the positions.
func estimatePrunedLoss(req *fleet.Request, storedLog previousLog, history directoryHistory) prunedLoss {
	var loss prunedLoss
	receivedThrough := history.maxPosition
	reportedLog := req.PreviousLog
	wasSiteBefore := req.Seq > 1 || history.logCount > 1

	switch {
	case storedLog.isKnown():
		// Both ends know the previous log.
		loss.events = reportedLog.LostEvents(storedLog.lastSeq)

	case reportedLog != nil && reportedLog.FirstSeq > 0:
		// The previous log began after headquarters' backup, so headquarters has none of its
		// events. It may lack events of even earlier logs too.
		receivedThrough = min(receivedThrough, reportedLog.StartPosition)
		loss.events = reportedLog.LostEvents(reportedLog.FirstSeq - 1)
		hadEarlierLogs := reportedLog.FirstSeq > 1
		earlierLogsPrunedThrough := min(reportedLog.StartPosition, req.PrevPosition)
		if hadEarlierLogs && earlierLogsPrunedThrough > receivedThrough {
			loss.gap = EarlierGap
		}

	case reportsBacklog(req) && wasSiteBefore:
		// The node runs a current version, but no longer knows which events it has sent.
		if req.PrevPosition > receivedThrough {
			loss.gap = EarlierGap
		}

	default:
		// The node is a new site, or runs an older version that reports only positions.
		loss.events = max(0, req.PrevPosition-receivedThrough)
	}

	if loss.events > 0 || loss.gap != "" {
		loss.after = max(0, min(receivedThrough, req.PrevPosition-loss.events))
		loss.through = req.PrevPosition
	}
	return loss
}

// recordGap decides whether an unknown number of events may be missing when the site log l begins.
// If so, it stores a gap on the site log that l replaces, or on l if there is none.
// hasPreviousLog is true if headquarters has req.PreviousLog.
func (l *siteLog) recordGap(ctx context.Context, tx *store.Tx, req *fleet.Request, hasPreviousLog bool) error {
	replaced, found, err := l.findReplacedLog(ctx, tx, req)
	if err != nil {
		return err
	}

	if found {
		if gap := replaced.gapAtEnd(req, hasPreviousLog); gap != "" {
			return setGap(ctx, tx, replaced.number, gap)
		}
		return nil
	}
	if hasPreviousLog {
		return nil
	}

	// Headquarters knows no earlier site log. Yet a copied node may have sent events before. So has a
	// node whose previous site log did not start at sequence number 1.
	hadEarlierLogs := req.PreviousLog != nil && req.PreviousLog.FirstSeq > 1
	if req.IsCopy || hadEarlierLogs {
		return setGap(ctx, tx, l.number, EarlierGap)
	}
	return nil
}

// gapAtEnd returns why events may be missing after the end of a replaced site log, or "" for no
// gap. req begins the new site log, and hasPreviousLog is true if headquarters has req.PreviousLog.
// A later request in the replaced site log clears the gap, because its node then still exists.
func (r replacedLog) gapAtEnd(req *fleet.Request, hasPreviousLog bool) string {
	isOlderVersion := !reportsBacklog(req)
	switch {
	case r.isSameDirectory && isOlderVersion:
		return "" // Such a node does not say whether it is ahead of headquarters.
	case r.unseenSinceRestore:
		return RestoreGap // Headquarters cannot know what it had received after its backup.
	case req.Seq > 1 && !hasPreviousLog:
		return RestoreGap // The node has sent events in a site log that headquarters has lost.
	case r.capturesTables:
		return CaptureGap // Unlike outbox rows, captured changes are lost with the node's own log.
	}
	return ""
}

// replacedLog is the site log that a site used last before it began a new one.
type replacedLog struct {
	number             int64
	isSameDirectory    bool // The new log comes from the same data directory, or from a copy of it.
	capturesTables     bool
	unseenSinceRestore bool
}

// findReplacedLog returns the site log that the site used last before req began the new log l. It
// ignores the empty logs that failed starts of the same node have left behind.
func (l *siteLog) findReplacedLog(
	ctx context.Context, tx *store.Tx, req *fleet.Request,
) (replaced replacedLog, found bool, err error) {
	const isEmptySQL = `last_seq < first_seq`

	var backlogEvents int64
	row := tx.QueryRowContext(ctx, `
		SELECT number, log_id = ? AS is_same_directory, captures, backlog, `+unseenSinceRestoreSQL+`
		FROM fleet_logs
		WHERE site = ? AND number <> ? AND NOT (is_same_directory AND `+isEmptySQL+`)
		ORDER BY seen_at DESC, number DESC
		LIMIT 1`,
		l.logID, l.site, l.number)
	found, err = store.Found(row,
		&replaced.number, &replaced.isSameDirectory, &replaced.capturesTables, &backlogEvents,
		&replaced.unseenSinceRestore)
	if err != nil {
		return replaced, false, err
	}

	// The replaced log's node may have run an older version, which reports neither a backlog nor
	// whether it captures tables. Assume then that it captured tables if the requesting node does.
	if backlogEvents <= backlogNotReported {
		replaced.capturesTables = req.Report != nil && req.Report.CapturesTables
	}
	return replaced, found, nil
}

// setGap stores a log's kind of gap. It never overwrites an EarlierGap.
func setGap(ctx context.Context, tx *store.Tx, logNumber int64, gap string) error {
	_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET gap = ? WHERE number = ? AND gap <> ?`,
		gap, logNumber, EarlierGap)
	return err
}

// reportsBacklog reports whether a request has an exact count of its node's backlog. Requests
// from older versions do not.
func reportsBacklog(req *fleet.Request) bool { return req.Report != nil && req.Report.Backlog != nil }

// computeLosses sets MissingEvents for each of the site's logs, and clears each Gap that no longer
// applies. It also drops from s.Logs the empty logs of failed starts.
func (s *Site) computeLosses(ctx context.Context, q store.Querier, now time.Time) error {
	var visibleLogs []Log
	for i := range s.Logs {
		log := &s.Logs[i]
		latest := &s.Logs[len(s.Logs)-1]
		isAbandoned := log != latest && !runConcurrently(log, latest, now)

		missing, err := s.countMissingEvents(ctx, q, log, isAbandoned)
		if err != nil {
			return err
		}
		log.MissingEvents = missing

		// Nothing is missing after the end of a log whose node is still sending. Only an EarlierGap,
		// which lies before the log's start, remains.
		if !isAbandoned && log.Gap != EarlierGap {
			log.Gap = ""
		}

		isLeftover := isAbandoned && log.isEmpty && log.MissingEvents <= 0 && log.Gap == ""
		if !isLeftover {
			visibleLogs = append(visibleLogs, *log)
		}
	}

	s.Logs = append(s.Logs[:0], visibleLogs...)
	return nil
}

// countMissingEvents returns how many events of a log headquarters lacks and no node will send.
// isAbandoned is true if a later log has replaced the log.
func (s *Site) countMissingEvents(ctx context.Context, q store.Querier, log *Log, isAbandoned bool) (int64, error) {
	var missing int64

	// Events that were pruned before the node first became a site are not a loss.
	hasEarlierLog := slices.ContainsFunc(s.Logs, func(other Log) bool {
		return other.LogID == log.LogID && other.number < log.number
	})
	wasSiteBefore := log.firstSeq > 1 || hasEarlierLog
	if wasSiteBefore {
		missing = log.prunedEvents
	}

	// Add the events that vanished when a node of an older version was restored.
	if log.lostEvents > 0 {
		arrived, err := allImported(ctx, q, s.Name, log.lostIDs)
		if err != nil {
			return 0, err
		}
		if !arrived {
			missing += log.lostEvents
		}
	}

	// Add the part of the last backlog that no other log has delivered.
	if isAbandoned && log.backlog.events > 0 {
		recovered, err := s.countRecovered(ctx, q, log)
		if err != nil {
			return 0, err
		}
		missing += max(0, log.backlog.events-recovered)
	}
	return missing, nil
}

// countRecovered returns how many of the events that a site log last reported as unsent have since
// arrived through other logs of the site.
func (s *Site) countRecovered(ctx context.Context, q store.Querier, log *Log) (int64, error) {
	if hasStoredCount := log.recoveredEvents >= 0; hasStoredCount {
		return log.recoveredEvents, nil
	}

	// No count is stored, so count now. That happens if this log's node kept running after the next
	// site log began, or if headquarters ran an older version at that time.
	unsent := log.backlog
	unsent.ids = sortedIDs(log.backlogIDs)
	arrivedIDs, err := unsent.countArrivedIDs(ctx, q, s.Name)
	if err != nil {
		return 0, err
	}

	isLegacyNode := !unsent.isExact
	allIDsArrived := arrivedIDs == int64(len(unsent.ids))
	if isLegacyNode && allIDsArrived && s.hasWholeLegacyBacklog(log) {
		unsent.laterRows = unsent.events // This makes the estimate count the whole backlog.
	}
	return unsent.estimateRecovered(arrivedIDs), nil
}

// hasWholeLegacyBacklog reports whether all unsent events of a node with an older version have
// arrived. The caller has checked that every id that the node reported has arrived.
func (s *Site) hasWholeLegacyBacklog(log *Log) bool {
	if log.unsentIDs != "" {
		return true // The backlog's first and last events have arrived, and so have those in between.
	}

	// The oldest versions report no ids. A site log from the same data directory must then have
	// reached the backlog's last position.
	return slices.ContainsFunc(s.Logs, func(other Log) bool {
		return other.LogID == log.LogID && other.Position >= log.head
	})
}

// Dismiss clears a site's warnings about missing events, renamed events and logins with old tokens.
// It returns how many events were missing. A later loss is reported again. A later login with a
// dismissed token is no longer attributed to the site.
//
// Errors: ErrUnknownSite, ErrOldSchema.
func Dismiss(ctx context.Context, db *store.DB, site string) (events int64, err error) {
	err = updateWithVersion(ctx, db, func(tx *store.Tx, version int) error {
		sites, err := Sites(ctx, tx, site, tx.Now())
		if err != nil {
			return err
		}
		if site == "" || len(sites) == 0 {
			return fmt.Errorf("%w: %s", ErrUnknownSite, site)
		}

		events = sites[0].MissingEvents
		for _, l := range sites[0].Logs {
			_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET dismissed = ?, renamed_at = 0 WHERE number = ?`,
				l.MissingEvents, l.number)
			if err != nil {
				return err
			}
		}

		if version != schemaCurrent {
			return nil // An older schema stores neither gaps nor old tokens.
		}
		return execAll(ctx, tx, []any{site},
			`UPDATE fleet_logs SET gap = '' WHERE site = ?`,
			`DELETE FROM fleet_old_tokens WHERE site = ? AND rejected_at > 0`)
	})
	return events, err
}
