package headquarters

import (
	"context"

	"outlog/internal/fleet"
	"outlog/store"
)

// This file is the entry point for recording which events of a site are missing at headquarters.
//
// A node uploads the events of its local log into a site log. If the node lacks events that it has
// reported, or that headquarters needs again, it begins a new site log. Headquarters records the
// losses at that moment (recordLosses), and adds them up when it lists the sites (loss_totals.go).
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
//   - Pruned events (pruned_loss.go). B had 30 events, and the node can resend only 20. The
//     other 10 are recorded on C.
//   - An unsent backlog (backlog.go). The 5 events that the node reported in A count as
//     missing unless they are recovered, which means that they arrive in another site log. That
//     can happen if `outlog run` imports rows that are still in the application's table again.
//   - Gaps, which are losses of unknown size. A gets a RestoreGap, because headquarters cannot know
//     what it had received after the backup (gaps.go). C gets an EarlierGap, because nothing says
//     how many events the pruned positions 101 to 120 held.

// recordLosses records which events headquarters lacks when req begins the new site log l.
func (l *siteLog) recordLosses(ctx context.Context, tx *store.Tx, req *fleet.Request) error {
	previous, err := l.findPreviousLog(ctx, tx, req)
	if err != nil {
		return err
	}
	if err := l.recordStartAndPrunedLoss(ctx, tx, req, previous); err != nil {
		return err
	}

	if previous.backlogSurvives(req) {
		// The node will send its whole backlog in l, so count it as recovered now, and record no gap.
		return previous.markBacklogRecovered(ctx, tx, l.site)
	}

	// The node may have lost unsent events. Count how many of the reported ones have arrived anyway; the
	// rest count as missing. Then record a gap if an unknown number of others may be lost too.
	if err := l.recountBacklogsByID(ctx, tx); err != nil {
		return err
	}
	return l.recordGap(ctx, tx, req, previous.isKnown())
}

// previousLog is headquarters' record of the site log that req.PreviousLog names. It is zero if the
// request names none, or if headquarters does not have that log.
type previousLog struct {
	number  int64  // the key of the log's row in fleet_logs
	lastSeq uint64 // The log ends here at headquarters.
	head    int64  // the highest position that the node reported in this log
}

// isKnown reports whether headquarters has the log.
func (p previousLog) isKnown() bool { return p.number != 0 }

// findPreviousLog looks up the site log that the node says it used before the new log l.
func (l *siteLog) findPreviousLog(
	ctx context.Context, tx *store.Tx, req *fleet.Request,
) (previous previousLog, err error) {
	if req.PreviousLog == nil {
		return previousLog{}, nil // This is the node's first site log, or it runs an older version.
	}

	// Do not filter by site. If a site was set up from a copy of another site's data directory, its
	// previous log belongs to that other site.
	row := tx.QueryRowContext(ctx, `SELECT number, last_seq, head FROM fleet_logs WHERE name = ? AND log_id = ?`,
		req.PreviousLog.Name, l.directoryID)
	_, err = store.Found(row, &previous.number, &previous.lastSeq, &previous.head)
	return previous, err
}

// backlogSurvives reports whether a node is known to still have the unsent events that it reported
// in its previous site log, p. A node loses them only if it is restored or replaced.
func (p previousLog) backlogSurvives(req *fleet.Request) bool {
	switch {
	case !p.isKnown():
		return false // Headquarters has no report to compare with.
	case req.IsCopy:
		return false // The copy may be older than the report.
	case req.PreviousLog.LastSeq > p.lastSeq:
		return true // The node is ahead, so the side that was restored is headquarters.
	case req.Head < p.head:
		return false // The local log has become shorter, so the node was restored.
	default:
		return req.PreviousLog.Intact // The node has checked its local log itself.
	}
}

// markBacklogRecovered counts the previous log's whole backlog as recovered (the column
// `returned`). It does nothing if that log belongs to a different site.
func (p previousLog) markBacklogRecovered(ctx context.Context, tx *store.Tx, site string) error {
	_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET returned = `+backlogEventsSQL+` WHERE number = ? AND site = ?`,
		p.number, site)
	return err
}
