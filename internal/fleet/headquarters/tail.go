package headquarters

import (
	"context"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
)

// handleTail tells a node where its site log ends at headquarters.
func (h *Headquarters) handleTail(ctx context.Context, site string, req *fleet.Request) (fleet.Response, error) {
	log, found, err := findLog(ctx, private.Reader(h.db), site, req.LogName)
	if err != nil {
		return fleet.Response{}, err // Treating the log as unknown would make the node begin a new one.
	}
	if !found {
		return h.handleTailOfUnknownLog(ctx, site, req)
	}
	if !log.isInSyncWith(req) {
		return h.handleTailOutOfSync(ctx, &log, req)
	}

	resp := log.tailResponse()
	resp.ReportedHead = h.headToVerify(&log, req)
	if resp.ReportedHead != nil {
		// The node will check that it still has its unsent events, and then send another request.
		// Skip bufferStatus until then: it would overwrite the record of what the node may have lost.
		return h.withHasLastAcked(ctx, resp, req)
	}
	return resp, h.bufferStatus(ctx, &log, req)
}

// isInSyncWith reports whether the node that sent a VerbTail request can continue the site log.
func (l *siteLog) isInSyncWith(req *fleet.Request) bool {
	if l.wereBothRestored(req) {
		return false // The node and headquarters may agree, and yet both lack the same events.
	}
	if req.Report == nil {
		return true // A node of the oldest version sends no Seq or LastAcked to compare.
	}
	return req.Seq == l.lastSeq && req.LastAcked.ID == l.lastEventID
}

// wereBothRestored reports whether both sides were restored from backups since their last contact.
func (l *siteLog) wereBothRestored(req *fleet.Request) bool {
	nodeWasRestored := req.IsCopy
	headquartersWasRestored := l.unseenSinceRestore
	return nodeWasRestored && headquartersWasRestored
}

// handleTailOfUnknownLog tells a node that its site log does not exist, so that it begins one.
func (h *Headquarters) handleTailOfUnknownLog(
	ctx context.Context, site string, req *fleet.Request,
) (fleet.Response, error) {
	hasMoved, err := hasSiteMoved(ctx, private.Reader(h.db), site)
	if err != nil {
		return fleet.Response{}, err
	}
	if hasMoved {
		// Another headquarters now serves the site, so handleMessage drops this response.
		return fleet.Response{Error: codeMoved}, nil
	}
	return h.withHasLastAcked(ctx, fleet.Response{Exists: false}, req)
}

// handleTailOutOfSync responds to a node that must reconcile before it continues its site log. It
// does not store the backlog and health in req, because they may come from a copy of the log's node.
func (h *Headquarters) handleTailOutOfSync(
	ctx context.Context, log *siteLog, req *fleet.Request,
) (fleet.Response, error) {
	// If the node is ahead, headquarters has lost acknowledged events, and so must have been
	// restored. That does not hold for a log that has continued at another headquarters.
	isNodeAhead := req.Seq > log.lastSeq
	if isNodeAhead && !log.hasMoved {
		_ = h.recordRestore(ctx, log) // The health check reports an unwritable database.
		log.unseenSinceRestore = true
	}

	resp := log.tailResponse()
	resp.BothRestored = log.wereBothRestored(req)
	return h.withHasLastAcked(ctx, resp, req)
}

// withHasLastAcked sets resp.HasLastAcked for a node that may begin a new site log next. The field
// tells the node whether it can resume at its cursor, or must resend its whole local log.
func (h *Headquarters) withHasLastAcked(
	ctx context.Context, resp fleet.Response, req *fleet.Request,
) (_ fleet.Response, err error) {
	resp.HasLastAcked, err = hasLastAcked(ctx, private.Reader(h.db), req)
	return resp, err
}

// headToVerify returns the event that a node must look up in its local log after a handshake, or
// nil. It is the newest event that the node has reported as unsent. A node that no longer has this
// event was restored from a backup.
func (h *Headquarters) headToVerify(log *siteLog, req *fleet.Request) *fleet.ReportedHead {
	if !req.IsHandshake || isLegacyNode(req) {
		return nil
	}

	if head := h.lastReportedHead(log); head != nil {
		return head
	}
	if req.Report.Backlog.Events > 0 {
		// The backlog is new, so there is no event to look up. An empty head still makes the node send
		// a second request, with the backlog's ids that a handshake omits.
		return &fleet.ReportedHead{}
	}
	return nil
}
