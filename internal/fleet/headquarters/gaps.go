package headquarters

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/fleet"
	"outlog/store"
)

// This file works out which events of a site are missing at headquarters.
//
// A node uploads the events of its local log into a site log. If the node lacks events that it has
// reported, or that headquarters needs again, it begins a new site log. Headquarters records the
// losses at that moment (recordLosses), and adds them up when it lists the sites (computeLosses).
//
// For example:
//
//  1. A node sends positions 1 to 100 in site log A, and reports a backlog of 5 unsent events.
//     An operator backs up headquarters.
//  2. The node sends 101 to 120 in A. Later it begins site log B, and sends 121 to 150 there.
//  3. The node prunes its local log up to position 130.
//  4. Headquarters is restored from the backup. It now has A up to 100, and does not know B.
//  5. The node begins site log C, in which it will send everything after 130.
//
// The code has a name for each of the three site logs:
//
//   - C is the new log.
//   - B is the previous log: the one that the node says it used last (req.PreviousLog).
//   - A is the replaced log: the one in which headquarters last saw the site. Usually the previous
//     log and the replaced log are the same.
//
// Headquarters records three kinds of loss:
//
//   - Pruned events (recordStartAndPrunedLoss). B had 30 events, and the node can resend only 20. The
//     other 10 are recorded on C.
//   - An unsent backlog (recountBacklogsByID). The 5 events that the node reported in A count as
//     missing unless they are recovered, which means that they arrive in another site log. That
//     can happen if `outlog run` imports rows that are still in the application's table again.
//   - Gaps, which are losses of unknown size. A gets a RestoreGap, because headquarters cannot know
//     what it had received after the backup (recordGap). C gets an EarlierGap, because nothing says
//     how many events the pruned positions 101 to 120 held (estimatePrunedLoss).

// The kinds of LogSummary.Gap.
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

// previousLog is headquarters' record of the site log that req.PreviousLog names. It is zero if the
// request names none, or if headquarters does not have that log.
type previousLog struct {
	number  int64  // It is the key of the log's row in fleet_logs.
	lastSeq uint64 // The log ends here at headquarters.
	head    int64  // It is the highest position that the node reported in this log.
}

// isKnown reports whether headquarters has the log.
func (p previousLog) isKnown() bool { return p.number != 0 }

// backlogSurvives reports whether a node still has the unsent events that it reported in its
// previous site log, p. The node then sends them in the new site log that req begins.
func (p previousLog) backlogSurvives(req *fleet.Request) bool {
	// If headquarters does not have the previous log, it has no report to compare with. If the node
	// is a copy, the copy may have been made before the reported events were appended.
	if !p.isKnown() || req.IsCopy {
		return false
	}

	if req.PreviousLog.LastSeq > p.lastSeq {
		return true // The node is ahead, so headquarters was restored, and the node was not.
	}

	// Intact means that the node still has the last event that it sent and the last that it
	// reported. Also check that its head (highest local position) has not dropped since that
	// report, as it would in a restore of the node.
	return req.PreviousLog.Intact && req.Head >= p.head
}

// recordLosses records which events headquarters lacks when req begins the new site log l. There
// are three kinds of loss: events that the node has pruned, the unsent backlogs of earlier site
// logs, and gaps of unknown size. If the node still has its backlog, only the first kind applies.
func (l *siteLog) recordLosses(ctx context.Context, tx *store.Tx, req *fleet.Request) error {
	previous, err := l.findPreviousLog(ctx, tx, req)
	if err != nil {
		return err
	}
	if err := l.recordStartAndPrunedLoss(ctx, tx, req, previous); err != nil {
		return err
	}

	if previous.backlogSurvives(req) {
		return previous.markBacklogRecovered(ctx, tx, l.site) // The node will send all of it in l.
	}

	if err := l.recountBacklogsByID(ctx, tx); err != nil {
		return err
	}
	return l.recordGap(ctx, tx, req, previous.isKnown())
}

// findPreviousLog looks up the site log that the node says it used before the new log l.
func (l *siteLog) findPreviousLog(
	ctx context.Context, tx *store.Tx, req *fleet.Request,
) (previous previousLog, err error) {
	if req.PreviousLog == nil {
		return previousLog{}, nil // This is the node's first site log, or it runs an older version.
	}

	// Do not filter by site: a copied node with its own token names a log of the original's site.
	row := tx.QueryRowContext(ctx, `SELECT number, last_seq, head FROM fleet_logs WHERE name = ? AND log_id = ?`,
		req.PreviousLog.Name, l.directoryID)
	_, err = store.Found(row, &previous.number, &previous.lastSeq, &previous.head)
	return previous, err
}

// markBacklogRecovered counts the previous log's whole backlog as recovered (the column
// `returned`). It does nothing if that log belongs to a different site.
func (p previousLog) markBacklogRecovered(ctx context.Context, tx *store.Tx, site string) error {
	_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = `+backlogEventsSQL+` WHERE number = ? AND site = ?`,
		p.number, site)
	return err
}

// recountBacklogsByID updates the recovered count of each backlog that the site's other logs left
// unsent. An event counts here only if its node reported its id, and headquarters now has that id.
// A stored count is never lowered.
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

// recordStartAndPrunedLoss stores where the new site log l starts (req.PrevPosition), and how many
// earlier events are lost: pruned at the node and missing at headquarters. It also clears
// l.awaitedDuplicateID if the node may not resend that event.
func (l *siteLog) recordStartAndPrunedLoss(
	ctx context.Context, tx *store.Tx, req *fleet.Request, previous previousLog,
) error {
	resumesAtCursor, err := hasLastAcked(ctx, tx, req)
	if err != nil {
		return err
	}

	history, err := l.readDirectoryHistory(ctx, tx, req.PrevPosition)
	if err != nil {
		return err
	}

	// Record no loss if the node resumes at its cursor, because headquarters then has every event
	// before the new log. Also record none if an earlier attempt to begin a log has already done
	// so.
	var loss prunedLoss
	if !resumesAtCursor && !history.lossRecorded {
		loss = estimatePrunedLoss(req, previous, history)
	}

	// awaitedDuplicateID is the last event received from this data directory. detectDivergence
	// expects only duplicates until that event arrives again. If the node may never resend the
	// event, clear the id, or the first new event would mark l as diverged.
	if !willResend(l.awaitedDuplicateID, req, resumesAtCursor) {
		l.awaitedDuplicateID = ""
	}
	l.maxPosition = req.PrevPosition

	_, err = tx.ExecContext(ctx, `
		UPDATE fleet_logs
		SET through = ?, before_event_id = ?, pruned = ?, missing_after = ?, missing_through = ?, gap = ?
		WHERE number = ?`,
		req.PrevPosition, l.awaitedDuplicateID, loss.events, loss.after, loss.through, loss.gap, l.number)
	return err
}

// willResend reports whether the node is expected to send eventID again, in the new site log that
// req begins. resumesAtCursor is true if that log starts directly after req.LastAcked.
func willResend(eventID string, req *fleet.Request, resumesAtCursor bool) bool {
	if req.PrevPosition <= 0 {
		return true // The node sends its whole local log.
	}
	if !resumesAtCursor {
		return false // The node may have pruned the event.
	}
	resumesAfterEvent := eventID == req.LastAcked.ID
	return !resumesAfterEvent
}

// directoryHistory summarizes the logs that a site has sent from one data directory.
type directoryHistory struct {
	maxPosition int64 // It is the highest position that any of these logs has reached.
	logCount    int   // It includes the new log.

	// lossRecorded is true if an earlier VerbBegin, whose response was lost, has recorded the same
	// loss.
	lossRecorded bool
}

// readDirectoryHistory summarizes the site logs that come from the same data directory (log_id) as
// the new log l, including l itself. l starts after startPosition.
//
// If the node has pruned events that headquarters lacks, their range ends at startPosition.
// history.lossRecorded is true if any of the logs already records lost events (pruned > 0) in a
// range with that end (missing_through). The max() over that condition means "any row".
func (l *siteLog) readDirectoryHistory(
	ctx context.Context, tx *store.Tx, startPosition int64,
) (history directoryHistory, err error) {
	err = tx.QueryRowContext(ctx, `
		SELECT coalesce(max(through), 0) AS max_position,
			coalesce(max(missing_through = ? AND pruned > 0), 0) AS any_has_recorded_this_loss,
			count(*)
		FROM fleet_logs
		WHERE site = ? AND log_id = ?`,
		startPosition, l.site, l.directoryID).Scan(&history.maxPosition, &history.lossRecorded, &history.logCount)
	return history, err
}

// prunedLoss describes the events that a node has pruned and headquarters does not have.
type prunedLoss struct {
	events         int64  // This many events are known to be lost.
	gap            string // It is EarlierGap if an unknown number of further events may be missing.
	after, through int64  // The missing events lie in this range of positions.
}

// estimatePrunedLoss estimates which events headquarters lacks and the node has pruned. req begins
// the new log, and req.PrevPosition is the last pruned position.
//
// It counts by sequence numbers where it can, because a node that runs on a backup has holes in its
// positions.
func estimatePrunedLoss(req *fleet.Request, previous previousLog, history directoryHistory) prunedLoss {
	prunedThrough := req.PrevPosition
	receivedThrough := history.maxPosition
	nodeKnowsPreviousStart := req.PreviousLog != nil && req.PreviousLog.FirstSeq > 0
	wasSiteBefore := req.Seq > 1 || history.logCount > 1

	var loss prunedLoss
	switch {
	case previous.isKnown():
		// Both the node and headquarters know the previous log.
		loss.events = req.PreviousLog.LostEvents(previous.lastSeq)

	case nodeKnowsPreviousStart:
		return estimateLossOfUnknownLog(req.PreviousLog, receivedThrough, prunedThrough)

	case reportsBacklog(req) && wasSiteBefore:
		// The node runs a current version, but no longer knows which events it has sent.
		if prunedThrough > receivedThrough {
			loss.gap = EarlierGap
		}

	default:
		// The node is a new site, or runs an older version that reports only positions.
		loss.events = max(0, prunedThrough-receivedThrough)
	}
	return loss.withRange(receivedThrough, prunedThrough)
}

// estimateLossOfUnknownLog estimates the pruned loss if only the node knows the previous log. That
// happens when headquarters is restored from a backup that predates that log, like B in the example
// at the top of this file.
func estimateLossOfUnknownLog(previous *fleet.PreviousLog, receivedThrough, prunedThrough int64) prunedLoss {
	// Headquarters has none of the previous log's events.
	loss := prunedLoss{events: previous.LostEvents(previous.FirstSeq - 1)}
	// So the missing range begins no later than that log's start.
	receivedThrough = min(receivedThrough, previous.StartPosition)

	// Headquarters may also lack events from site logs before the previous one. The node does not
	// describe those logs, so if it has pruned such events, their number is unknown.
	hadEarlierLogs := previous.FirstSeq > 1
	lacksEarlierEvents := receivedThrough < previous.StartPosition
	lacksPrunedEvents := receivedThrough < prunedThrough
	if hadEarlierLogs && lacksEarlierEvents && lacksPrunedEvents {
		loss.gap = EarlierGap
	}
	return loss.withRange(receivedThrough, prunedThrough)
}

// withRange returns the loss with its range of positions set, unless nothing is lost. The range
// ends at the last pruned position. It starts after the last received position, or earlier if it
// would otherwise be too short for the number of lost events.
func (loss prunedLoss) withRange(receivedThrough, prunedThrough int64) prunedLoss {
	if loss.events > 0 || loss.gap != "" {
		loss.after = max(0, min(receivedThrough, prunedThrough-loss.events))
		loss.through = prunedThrough
	}
	return loss
}

// recordGap stores a gap if an unknown number of events may be missing when the new log l begins.
// The gap is normally stored on the replaced log (in which headquarters last saw the site), and
// refers to events after that log's end. If there is no replaced log, the gap is stored on l, and
// refers to events before l's start.
func (l *siteLog) recordGap(ctx context.Context, tx *store.Tx, req *fleet.Request, isPreviousLogKnown bool) error {
	replaced, found, err := l.findReplacedLog(ctx, tx, req)
	if err != nil {
		return err
	}

	if found {
		if gap := replaced.gapAtEnd(req, isPreviousLogKnown); gap != "" {
			return setGap(ctx, tx, replaced.number, gap)
		}
		return nil
	}

	if !isPreviousLogKnown && mayHaveUndescribedLogs(req) {
		return setGap(ctx, tx, l.number, EarlierGap)
	}
	return nil
}

// mayHaveUndescribedLogs reports whether the node may have sent events that req.PreviousLog does not
// cover. A node describes only its last site log, and a copy does not know what the original has
// sent since.
func mayHaveUndescribedLogs(req *fleet.Request) bool {
	hadEarlierLogs := req.PreviousLog != nil && req.PreviousLog.FirstSeq > 1
	return req.IsCopy || hadEarlierLogs
}

// gapAtEnd returns the kind of gap to record after the end of the replaced log r, or "" for none.
// isPreviousLogKnown is true if headquarters has the log that the node says it used last, which
// need not be r.
func (r replacedLog) gapAtEnd(req *fleet.Request, isPreviousLogKnown bool) string {
	isOlderVersion := !reportsBacklog(req)
	hasSentEvents := req.Seq > 1
	switch {
	case r.isSameDirectory && isOlderVersion:
		return "" // Such a node does not say whether it is ahead of headquarters.
	case r.unseenSinceRestore:
		return RestoreGap // Headquarters cannot know what it had received after its backup.
	case hasSentEvents && !isPreviousLogKnown:
		return RestoreGap // Headquarters has lost the site log that had those events.
	case r.capturesTables:
		return CaptureGap // Unlike outbox rows, captured changes are lost with the node's local log.
	}
	return ""
}

// replacedLog is the site log in which headquarters last saw a site before the new log began.
type replacedLog struct {
	number             int64 // It is the key of the log's row in fleet_logs.
	isSameDirectory    bool  // The new log comes from the same data directory, or from a copy of it.
	capturesTables     bool  // The replaced log's node captured tables.
	unseenSinceRestore bool  // Headquarters was restored, and has not heard from this log since.
}

// findReplacedLog returns the site's most recently seen log, apart from the new log l. It ignores
// the empty logs that failed starts of the same node have left behind.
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
		l.directoryID, l.site, l.number)
	found, err = store.Found(row,
		&replaced.number, &replaced.isSameDirectory, &replaced.capturesTables, &backlogEvents,
		&replaced.unseenSinceRestore)
	if err != nil {
		return replaced, false, err
	}

	// A node of an older version reports neither a backlog nor whether it captures tables. If the
	// replaced log came from such a node, use what the requesting node reports about capture
	// instead.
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

// reportsBacklog reports whether a request has an exact count of its node's backlog. Requests from
// older nodes do not.
func reportsBacklog(req *fleet.Request) bool { return req.Report != nil && req.Report.Backlog != nil }

// computeLosses sets MissingEvents for each of the site's logs, and clears each Gap that no longer
// applies. It also drops from s.Logs the empty logs of failed starts. It does not write to the
// database. s.Logs must be sorted by LastSeen, oldest first.
func (s *Site) computeLosses(ctx context.Context, q store.Querier, now time.Time) error {
	var visibleLogs []LogSummary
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
func (s *Site) countMissingEvents(
	ctx context.Context, q store.Querier, log *LogSummary, isAbandoned bool,
) (int64, error) {
	var missing int64

	// Events that were pruned before the node first became a site are not a loss.
	hasEarlierLog := slices.ContainsFunc(s.Logs, func(other LogSummary) bool {
		return other.DirectoryID == log.DirectoryID && other.number < log.number
	})
	wasSiteBefore := log.firstSeq > 1 || hasEarlierLog
	if wasSiteBefore {
		missing = log.prunedEvents
	}

	// Add the events that vanished when a node of an older version was restored.
	if log.vanishedEvents > 0 {
		arrived, err := allImported(ctx, q, s.Name, log.vanishedIDs)
		if err != nil {
			return 0, err
		}
		if !arrived {
			missing += log.vanishedEvents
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

// countRecovered returns how many events of a site log's backlog count as recovered. The backlog
// must not be empty.
func (s *Site) countRecovered(ctx context.Context, q store.Querier, log *LogSummary) (int64, error) {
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

	// A node of an older version reports at most three ids: its backlog's first and last events,
	// and a refused event. Counting ids would therefore miss most of a recovered backlog. If all
	// reported ids have arrived, check whether the events without ids must have arrived too.
	isLegacyNode := !unsent.isExact
	allIDsArrived := arrivedIDs == int64(len(unsent.ids))
	if isLegacyNode && allIDsArrived && s.restOfLegacyBacklogArrived(log) {
		return unsent.events, nil
	}
	return unsent.estimateRecovered(arrivedIDs), nil
}

// restOfLegacyBacklogArrived reports whether the rest of an older node's backlog must have arrived.
// The caller has checked that every id that the node reported has arrived.
func (s *Site) restOfLegacyBacklogArrived(log *LogSummary) bool {
	if log.unsentIDs != "" {
		return true // The backlog's first and last events have arrived, and so have those in between.
	}

	// The oldest versions report no ids. A site log from the same data directory must then have
	// reached the backlog's last position.
	return slices.ContainsFunc(s.Logs, func(other LogSummary) bool {
		return other.DirectoryID == log.DirectoryID && other.Position >= log.head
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
			// The loss stays on record. The site's total subtracts `dismissed` from it.
			_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET dismissed = ?, renamed_at = 0 WHERE number = ?`,
				l.MissingEvents, l.number)
			if err != nil {
				return err
			}
		}

		if version != schemaCurrent {
			return nil // An older schema stores neither gaps nor old tokens.
		}
		// Clear the gaps, and forget the old tokens with which a login was rejected.
		return execAll(ctx, tx, []any{site},
			`UPDATE fleet_logs SET gap = '' WHERE site = ?`,
			`DELETE FROM fleet_old_tokens WHERE site = ? AND rejected_at > 0`)
	})
	return events, err
}
