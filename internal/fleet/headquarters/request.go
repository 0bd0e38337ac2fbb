package headquarters

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/store"
)

// codeMoved is the internal Response.Error for a site that has moved to another headquarters.
// Such a response is never sent, because the other headquarters responds.
const codeMoved = "moved"

// errBusy is returned for a request that exceeds a memory limit, or waits too long for the writer.
var errBusy = errors.New("it is busy with other sites; this site tries again soon")

// handleMessage returns the encoded response to a site's message. It returns nil if the site has
// moved to another headquarters, which responds instead. The subject ends in the site's name.
func (h *Headquarters) handleMessage(ctx context.Context, subject string, data []byte) []byte {
	site := subject[strings.LastIndexByte(subject, '.')+1:]
	resp := h.respondTo(ctx, site, data)
	if resp.Error == codeMoved {
		return nil
	}

	resp.Responder = h.opts.Name
	text, _ := json.Marshal(resp) // This type always encodes.
	return text
}

// respondTo decodes, validates and handles a request. It converts any error to a response.
func (h *Headquarters) respondTo(ctx context.Context, site string, data []byte) fleet.Response {
	req, err := fleet.DecodeRequest(data)
	if err != nil {
		return invalidRequestResponse(err)
	}
	if err := validateRequest(req, site); err != nil {
		return invalidRequestResponse(err)
	}

	resp, err := h.handleRequest(ctx, site, req)
	if err != nil {
		return fleet.Response{Error: fleet.CodeUnavailable, Reason: err.Error()}
	}
	return resp
}

func invalidRequestResponse(err error) fleet.Response {
	return fleet.Response{Error: fleet.CodeInvalid, Reason: "the request cannot be read: " + err.Error()}
}

// handleRequest passes a valid request to the handler for its verb.
func (h *Headquarters) handleRequest(
	ctx context.Context, site string, req *fleet.Request,
) (resp fleet.Response, err error) {
	if req.Report != nil {
		h.problems.recordRivals(site, req.Report.Rivals)
	}

	switch req.Verb {
	case fleet.VerbTail:
		return h.handleTail(ctx, site, req)
	case fleet.VerbUploadPiece:
		return h.handleUploadPiece(ctx, site, req)
	case fleet.VerbBegin:
		resp, err = h.handleBegin(ctx, site, req)
	case fleet.VerbImport, fleet.VerbImportUpload:
		resp, err = h.handleImport(ctx, site, req)
	default:
		return fleet.Response{
			Error:  fleet.CodeInvalid,
			Reason: fmt.Sprintf("headquarters does not know the request %.40q; it may need a newer version", req.Verb),
		}, nil
	}

	// Only requests that begin a log or import events get here. Their result updates the health,
	// unless the request was cancelled or headquarters was too busy to run it.
	wasTurnedAway := ctx.Err() != nil || errors.Is(err, errBusy)
	if !wasTurnedAway {
		h.recordWriteResult(ctx, site, resp, err)
	}
	return resp, err
}

// recordWriteResult updates the health after a request that writes. A database failure is recorded
// as a storage outage of headquarters. It clears the site's failure, because the site is not at
// fault. A conflict or any other error is recorded as a failure of the site. Storing an event
// clears both. A refused event is not a failure here; saveStatus records the refusal.
func (h *Headquarters) recordWriteResult(ctx context.Context, site string, resp fleet.Response, err error) {
	storedEvents := err == nil && resp.Stored > 0
	switch {
	case storedEvents:
		h.recordStorageResult(ctx, site, nil)
		h.problems.clearFailure(site)
	case isDatabaseFailure(h.db, err):
		h.recordStorageResult(ctx, site, err)
		h.problems.clearFailure(site)
	case resp.Error == fleet.CodeConflict:
		h.problems.recordFailure(site, errSequenceConflict)
	case err != nil:
		h.problems.recordFailure(site, err)
	}
}

// isDatabaseFailure reports whether a write has failed because of the database, and not because
// of the request.
func isDatabaseFailure(db *store.DB, err error) bool {
	if err == nil {
		return false
	}
	_, writeErr := db.Trouble()
	isUnwritable := writeErr != nil
	return isUnwritable || store.IsUnavailable(err)
}

// handleImport stores the events of a VerbImport or VerbImportUpload request. It first waits for
// the scheduler to admit the request to the database's writer. If maxQueueWait passes or ctx ends
// before then, it stores nothing and returns errBusy.
func (h *Headquarters) handleImport(
	ctx context.Context, site string, req *fleet.Request,
) (resp fleet.Response, err error) {
	if req.Verb == fleet.VerbImportUpload {
		if req.Events[0].Payload, err = h.uploads.completePayload(site, req.Upload); err != nil {
			return resp, err
		}
	}

	ran := h.scheduler.submit(ctx, len(req.Events), func() { resp, err = h.importBatch(ctx, site, req) })
	if !ran {
		return resp, errBusy
	}
	if err != nil {
		return resp, err
	}

	if req.Verb == fleet.VerbImportUpload {
		h.uploads.remove(site, req.Upload)
	}
	return resp, nil
}

// handleTail tells a node where its site log ends at headquarters.
//
// Normally it also buffers the node's status. If the node may need a new site log, handleTail keeps
// the old status instead, and reports in HasLastAcked whether the node could resume at its cursor.
func (h *Headquarters) handleTail(ctx context.Context, site string, req *fleet.Request) (resp fleet.Response, err error) {
	reader := private.Reader(h.db)
	log, found, err := findLog(ctx, reader, site, req.LogName)
	if err != nil {
		// Do not report a failed read as an unknown log, or the node would begin a new site log.
		return resp, err
	}

	// Requests from older nodes have no report, and do not say where the node expects the log to end.
	endsElsewhere := req.Report != nil && (req.Seq != log.lastSeq || req.LastAcked.ID != log.lastEventID)
	bothRestored := req.IsCopy && log.unseenSinceRestore
	switch {
	case !found:
		if resp, err = unknownLogResponse(ctx, reader, site, resp); err != nil {
			return resp, err
		}
		if resp.Error != "" {
			return resp, nil // The site has moved.
		}

	case endsElsewhere || bothRestored:
		// The node may be a copy whose report is not about this log, so do not record its status.
		// The node asks again once both sides agree.
		resp = h.handleTailWithoutStatus(ctx, &log, req)

	default:
		resp = log.tailResponse()
		// handshakeResponse needs the backlog's size, which an older node does not report.
		if req.IsHandshake && reportsBacklog(req) {
			resp = h.handshakeResponse(&log, req)
		}

		// Keep the old status while the node checks whether it has lost its backlog.
		nodeWillAskAgain := resp.ReportedHead != nil
		if !nodeWillAskAgain {
			return resp, h.bufferStatus(ctx, &log, req)
		}
	}

	// Tell the node whether it could resume at its own cursor in a new site log.
	resp.HasLastAcked, err = hasLastAcked(ctx, reader, req)
	return resp, err
}

// handshakeResponse responds to a node's first request after a start or a lost response. If the
// node has or had a backlog, it sets ReportedHead, which makes the node repeat the request.
func (h *Headquarters) handshakeResponse(log *siteLog, req *fleet.Request) fleet.Response {
	resp := log.tailResponse()
	if head := h.lastReportedHead(log); head != nil {
		// The node looks for this event. If the event is gone, the node was restored.
		resp.ReportedHead = head
	} else if req.Report.Backlog.Events > 0 {
		// The last report named no event to look for, but the node has a backlog now. A handshake
		// omits the backlog's ids, so send an empty ReportedHead to make the node repeat the
		// request with them.
		resp.ReportedHead = &fleet.ReportedHead{}
	}
	return resp
}

// handleTailWithoutStatus tells a node where its site log ends, without recording the node's
// status. The caller has found that the node expects a different end, or that both sides were
// restored.
//
// If the node is ahead, this function also writes to the database: it records that headquarters was
// restored, after which an operator must confirm the tokens again.
func (h *Headquarters) handleTailWithoutStatus(ctx context.Context, log *siteLog, req *fleet.Request) fleet.Response {
	// A node that is ahead shows that headquarters has lost acknowledged events. A moved log is the
	// exception, because it has continued at another headquarters.
	isNodeAhead := req.Seq > log.lastSeq
	if isNodeAhead && !log.hasMoved {
		_ = h.recordRestore(ctx, log) // The health check reports an unwritable database.
		log.unseenSinceRestore = true
	}

	resp := log.tailResponse()
	nodeWasRestored, headquartersWasRestored := req.IsCopy, log.unseenSinceRestore
	resp.BothRestored = nodeWasRestored && headquartersWasRestored
	return resp
}

// handleUploadPiece adds a piece of a large payload to the site's upload in memory.
func (h *Headquarters) handleUploadPiece(
	ctx context.Context, site string, req *fleet.Request,
) (resp fleet.Response, err error) {
	log, found, err := findLog(ctx, private.Reader(h.db), site, req.LogName)
	if err != nil {
		return resp, err
	}

	resp = log.tailResponse()
	switch {
	// For a moved log, tailResponse has already set codeMoved.
	case log.hasMoved:
		return resp, nil
	case !found:
		return unknownLogResponse(ctx, private.Reader(h.db), site, fleet.Response{Error: fleet.CodeConflict})
	case req.Seq != log.lastSeq:
		resp.Error = fleet.CodeConflict
		return resp, nil
	case req.Upload.Size > fleet.MaxBytes:
		resp.Error = fleet.CodeRefused
		resp.Reason = fmt.Sprintf("its payload has %d bytes, more than an event may have", req.Upload.Size)
		return resp, nil
	}

	if resp.ReceivedBytes, err = h.uploads.addPiece(site, req.Upload, req.Events[0].Payload); err != nil {
		return resp, err
	}
	resp.Stored = 1 // The piece travels as the request's only event, which must be acknowledged.
	return resp, h.bufferStatus(ctx, &log, req)
}

// These limits are far beyond the values that a real node sends.
const (
	maxLogNameBytes = 64
	maxHostBytes    = 4096
	numberLimit     = 1 << 62
	countLimit      = 1 << 50
	maxLagMillis    = 1 << 50
)

// validateRequest rejects a request that no real node would send.
func validateRequest(req *fleet.Request, site string) error {
	lacksLogName := req.LogName == "" && req.Verb != fleet.VerbTail
	isUpload := req.Verb == fleet.VerbUploadPiece || req.Verb == fleet.VerbImportUpload

	switch {
	case !fleet.SitePattern.MatchString(site):
		return fleet.ErrSite
	case lacksLogName:
		return errors.New("the log has no name")
	case max(len(req.LogName), len(req.DirectoryID)) > maxLogNameBytes || len(req.Host) > maxHostBytes:
		return errors.New("a name is too long")
	case !hasValidNumbers(req):
		return errors.New("a number is out of range")
	case !hasValidCounts(req):
		return errors.New("a count is out of range")
	case isUpload && !hasValidUpload(req):
		return errors.New("it does not describe one payload in pieces")
	}
	return nil
}

// hasValidNumbers checks the ranges of a request's positions, sequence number, parked count and
// lag.
func hasValidNumbers(req *fleet.Request) bool {
	for _, number := range []int64{req.PrevPosition, req.Parked, req.Head} {
		if number < 0 || number >= numberLimit {
			return false
		}
	}
	return req.Seq < numberLimit && req.LagMillis >= 0 && req.LagMillis <= maxLagMillis
}

// hasValidCounts checks the ranges of the values from which headquarters counts lost events: the
// size of the backlog, and the description of the previous site log.
func hasValidCounts(req *fleet.Request) bool {
	if reportsBacklog(req) {
		if events := req.Report.Backlog.Events; events < 0 || events >= countLimit {
			return false
		}
	}

	previous := req.PreviousLog
	if previous == nil {
		return true
	}
	return max(previous.LastSeq, previous.ResendCount, previous.FirstSeq) < countLimit && previous.StartPosition >= 0
}

// hasValidUpload reports whether a request has exactly one event, and a plausible Upload.
func hasValidUpload(req *fleet.Request) bool {
	return len(req.Events) == 1 && len(req.Upload.Sum) == sha256.Size && req.Upload.Size > 0 && req.Upload.Offset >= 0
}
