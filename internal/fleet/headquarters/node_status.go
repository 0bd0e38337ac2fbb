package headquarters

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"strings"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/store"
)

// backlogNotReported is the size of the backlog for a node of an older version.
const backlogNotReported = -1

// nodeStatus is the backlog and health that a node has reported with a request. Its times are
// in Unix microseconds.
type nodeStatus struct {
	// seq is where the log ended at the time. The status is outdated once the log has advanced.
	seq    uint64
	seenAt int64 // It is when the request arrived.

	parked         int64  // It counts the events that the node cannot send, and those behind them.
	head           int64  // It is the highest position in the node's local log.
	waitingSince   int64  // It is when the oldest unsent event began to wait, or 0 if none waits.
	unsentIDs      string // It has the first and the last unsent id, separated by a space.
	problemsJSON   string // It is Report.Problems, or "" for a node of an older version.
	backlogEvents  int64  // It is the number of unsent events, or backlogNotReported.
	backlogIDs     string // It has their ids, but only both ends of a long backlog.
	capturesTables bool   // The node captures tables.

	// These describe the unsent events that vanished when the node was restored. They are set only for
	// older nodes, which do not begin a new log after a restore.
	vanishedEvents int64
	vanishedIDs    string

	// failedID is the event that the node cannot send, and failure is the reason. Older nodes do not
	// report them. Then reportsFailure is false, and headquarters keeps the last event that it has
	// refused itself.
	reportsFailure    bool
	failedID, failure string
}

// newNodeStatus extracts the backlog and the health that a node reports with each request.
func newNodeStatus(
	ctx context.Context, q store.Querier, log *siteLog, req *fleet.Request, now time.Time,
) (status nodeStatus, err error) {
	status = nodeStatus{
		seq:            log.lastSeq,
		seenAt:         now.UnixMicro(),
		parked:         req.Parked,
		head:           req.Head,
		backlogEvents:  backlogNotReported,
		vanishedEvents: log.vanishedEvents,
		vanishedIDs:    log.vanishedIDs,
	}
	if req.LagMillis > 0 {
		status.waitingSince = now.Add(-time.Duration(req.LagMillis) * time.Millisecond).UnixMicro()
	}
	// An older node may send no report, and then nothing more is known.
	if req.Report == nil {
		return status, nil
	}

	// Append to an empty slice so that nil is encoded as [] instead of null. Marshal cannot fail
	// for a list of problems.
	problems, _ := json.Marshal(append([]fleet.Problem{}, req.Report.Problems...))
	status.unsentIDs, status.problemsJSON = req.Report.UnsentIDs, string(problems)
	status.reportsFailure = true
	status.failedID = req.Report.FailedID
	status.failure = req.Report.Failure

	if reportsBacklog(req) {
		status.backlogEvents = req.Report.Backlog.Events
		status.backlogIDs = req.Report.Backlog.IDs
		status.capturesTables = req.Report.CapturesTables
		return status, nil
	}

	// A node of an older version begins no new site log after a restore, so detect its lost events
	// by comparing this status with the stored one.
	err = status.addVanishedEvents(ctx, q, log)
	return status, err
}

// addVanishedEvents adds to s the unsent events that a node of an older version has lost in a
// restore. Such a node does not begin a new site log. The only sign of the restore is that the
// node's head (highest local position) has dropped from stored.head to s.head.
func (s *nodeStatus) addVanishedEvents(ctx context.Context, q store.Querier, stored *siteLog) error {
	vanished := stored.head - max(s.head, stored.maxPosition) // Imported events are not lost.
	if vanished <= 0 || stored.unsentIDs == "" {
		return nil
	}

	// s.vanishedEvents starts as the stored loss from earlier restores. Drop that part if its
	// events have arrived since, and then add the new loss.
	earlierLossRecovered, err := allImported(ctx, q, stored.site, stored.vanishedIDs)
	if err != nil {
		return err
	}
	if earlierLossRecovered {
		s.vanishedEvents = 0
	}
	s.vanishedEvents += vanished
	s.vanishedIDs = stored.unsentIDs
	return nil
}

// save stores a node's reported backlog and health in the row of its site log, unless the log has
// advanced since the report.
func (s *nodeStatus) save(ctx context.Context, tx *store.Tx, logNumber int64) error {
	// An older node does not report its failed event, so NULL keeps the stored one.
	failedID := sql.NullString{String: s.failedID, Valid: s.reportsFailure}
	failure := sql.NullString{String: s.failure, Valid: s.reportsFailure}

	// The report proves that the node still runs, so reset what was recorded while it was silent:
	// the recovered count of its backlog (-1 means not counted), the start of the silence, and any
	// gap after the log's end. An EarlierGap stays, because it concerns events before the log's
	// start.
	const (
		resetRecoveredCount = `returned = -1`
		resetSilence        = `quiet_from = 0`
		clearGapAfterEnd    = `gap = iif(gap = '` + EarlierGap + `', gap, '')`
	)

	_, err := tx.ExecContext(ctx, `
		UPDATE fleet_logs
		SET seen_at = ?, held = ?, head = ?, waits_since = ?, unsent = ?, problems = ?,
			lost = ?, lost_ids = ?,
			refused_id = coalesce(?, refused_id), refused = coalesce(?, refused),
			backlog = ?, backlog_ids = ?, captures = ?,
			`+resetRecoveredCount+`, `+resetSilence+`, `+clearGapAfterEnd+`
		WHERE number = ? AND last_seq = ?`,
		s.seenAt, s.parked, s.head, s.waitingSince, s.unsentIDs, s.problemsJSON,
		s.vanishedEvents, s.vanishedIDs,
		failedID, failure,
		s.backlogEvents, s.backlogIDs, s.capturesTables,
		logNumber, int64(s.seq))
	return err
}

// lastReportedHead returns the newest unsent event in the node's last report. It returns nil if
// that report named no unsent event.
func (h *Headquarters) lastReportedHead(log *siteLog) *fleet.ReportedHead {
	h.mu.Lock()
	status, isBuffered := h.pendingStatus[log.number]
	h.mu.Unlock()

	// Prefer a buffered status to the log's row, unless the log has advanced since that status.
	hadBacklog := log.hadBacklog
	unsentIDs := log.unsentIDs
	head := log.head
	if isBuffered && status.seq == log.lastSeq {
		hadBacklog = status.backlogEvents > 0 || status.waitingSince > 0
		unsentIDs = status.unsentIDs
		head = status.head
	}

	if !hadBacklog || unsentIDs == "" {
		return nil
	}
	lastID := unsentIDs[strings.LastIndexByte(unsentIDs, ' ')+1:]
	return &fleet.ReportedHead{ID: lastID, Position: head}
}

// bufferStatus keeps a node's status in memory until the next flushStatuses. It is for requests
// that have no transaction of their own.
func (h *Headquarters) bufferStatus(ctx context.Context, log *siteLog, req *fleet.Request) error {
	status, err := newNodeStatus(ctx, private.Reader(h.db), log, req, h.db.Now())
	if err != nil {
		return err
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.pendingStatus[log.number] = status
	return nil
}

// saveStatus stores a node's status in the request's own transaction. If headquarters has just
// refused an event of the request, refusedID and refusal say which and why.
func (h *Headquarters) saveStatus(
	ctx context.Context, tx *store.Tx, log *siteLog, req *fleet.Request, refusedID, refusal string,
) error {
	status, err := newNodeStatus(ctx, tx, log, req, tx.Now())
	if err != nil {
		return err
	}

	// The node will park the refused event when it gets the response. Show the event as parked now,
	// without waiting for the next report, unless the node already reports a failed event.
	if refusedID != "" && status.failedID == "" {
		status.parked = max(status.parked, 1)
		status.reportsFailure = true
		status.failedID = refusedID
		status.failure = refusal
		status.waitingSince = cmp.Or(status.waitingSince, status.seenAt)
	}

	h.mu.Lock()
	delete(h.pendingStatus, log.number)
	h.mu.Unlock()
	return status.save(ctx, tx, log.number)
}

// flushStatuses stores all buffered statuses in one transaction. It does not sync, because
// losing them in a power cut does no harm.
func (h *Headquarters) flushStatuses(ctx context.Context) {
	h.mu.Lock()
	isEmpty := len(h.pendingStatus) == 0
	h.mu.Unlock()
	if isEmpty {
		return
	}

	var statuses map[int64]nodeStatus
	err := h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		// The buffer is taken inside the transaction, so that no import can store a newer status
		// before these writes. If the transaction is repeated, it reuses the statuses.
		if statuses == nil {
			h.mu.Lock()
			statuses, h.pendingStatus = h.pendingStatus, map[int64]nodeStatus{}
			h.mu.Unlock()
		}

		for logNumber, status := range statuses {
			if err := status.save(ctx, tx, logNumber); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		h.opts.Logger.Debug("could not store when sites were seen", "error", err)
	}
}
