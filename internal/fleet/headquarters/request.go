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
const moved = "moved"

// errBusy is returned for a request that exceeds a memory limit, or waits too long for the
// writer.
var errBusy = errors.New("it is busy with other sites; this site tries again soon")

// handleMessage returns the encoded response to a site's message, or nil if the site has moved.
func (h *Headquarters) answer(ctx context.Context, subject string, data []byte) []byte {
	site := subject[strings.LastIndexByte(subject, '.')+1:]
	a := h.respondTo(ctx, site, data)
	if a.Error == moved {
		return nil
	}

	a.By = h.opts.Name
	text, _ := json.Marshal(a) // none of its values can fail
	return text
}

// respondTo decodes, validates and handles a request. It converts any error to a response.
func (h *Headquarters) respondTo(ctx context.Context, site string, data []byte) fleet.Answer {
	q, err := fleet.Decode(data)
	if err != nil {
		return invalidRequestResponse(err)
	}
	if err := check(q, site); err != nil {
		return invalidRequestResponse(err)
	}

	a, err := h.reply(ctx, site, q)
	if err != nil {
		return fleet.Answer{Error: fleet.Unavailable, Reason: err.Error()}
	}
	return a
}

func invalidRequestResponse(err error) fleet.Answer {
	return fleet.Answer{Error: fleet.Invalid, Reason: "the request cannot be read: " + err.Error()}
}

// handleRequest passes a valid request to the handler for its verb.
func (h *Headquarters) reply(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	if q.Report != nil {
		h.doubts.noteRivals(site, q.Report.Rivals)
	}

	switch q.Do {
	case fleet.Look:
		return h.reportTail(ctx, site, q)
	case fleet.Part:
		return h.part(ctx, site, q)
	case fleet.Begin:
		a, err = h.begin(ctx, site, q)
	case fleet.Take, fleet.TakeParts:
		a, err = h.takeInTurn(ctx, site, q)
	default:
		return fleet.Answer{
			Error:  fleet.Invalid,
			Reason: fmt.Sprintf("headquarters does not know the request %.40q; it may need a newer version", q.Do),
		}, nil
	}

	wasTurnedAway := ctx.Err() != nil || errors.Is(err, errBusy)
	if !wasTurnedAway {
		h.recordWriteResult(ctx, site, a, err)
	}
	return a, err
}

// recordWriteResult updates the health after a request that writes. A database failure counts
// against headquarters, and any other failure against the site.
func (h *Headquarters) recordWriteResult(ctx context.Context, site string, a fleet.Answer, err error) {
	storedEvents := err == nil && a.Stored > 0
	switch {
	case storedEvents || isOwnTrouble(h.db, err):
		h.stored(ctx, site, err)
		h.doubts.noteFailure(site, nil)
	case a.Error == fleet.Conflict:
		h.doubts.noteFailure(site, errOutOfStep)
	case err != nil:
		h.doubts.noteFailure(site, err)
	}
}

// isDatabaseFailure reports whether a write has failed because of the database, and not because
// of the request.
func isOwnTrouble(db *store.DB, err error) bool {
	if err == nil {
		return false
	}
	_, writeErr := db.Trouble()
	isUnwritable := writeErr != nil
	return isUnwritable || store.IsUnavailable(err)
}

// handleImport handles VerbImport and VerbImportUpload. It waits until the scheduler gives the
// request access to the database's writer.
func (h *Headquarters) takeInTurn(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	if q.Do == fleet.TakeParts {
		if q.Items[0].Payload, err = h.uploads.whole(site, q.Upload); err != nil {
			return a, err
		}
	}

	ran := h.turns.do(ctx, len(q.Items), func() { a, err = h.take(ctx, site, q) })
	if !ran {
		return a, errBusy
	}
	if err != nil {
		return a, err
	}

	if q.Do == fleet.TakeParts {
		h.uploads.remove(site, q.Upload)
	}
	return a, nil
}

// handleTail tells a node where its log ends at headquarters. If both ends agree on that, it
// also records the node's status.
func (h *Headquarters) reportTail(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	r := private.Reader(h.db)
	l, found, err := find(ctx, r, site, q.Name)
	if err != nil {
		// This must not be reported as an unknown log, or the node would begin a new one.
		return a, err
	}

	// Requests from older versions have no report, and do not say where the node expects the log to
	// end.
	endsElsewhere := q.Report != nil && (q.Seq != l.lastSeq || q.Last.ID != l.eventID)
	switch {
	case !found:
		if a, err = unknown(ctx, r, site, a); err != nil {
			return a, err
		}
		if a.Error != "" {
			return a, nil
		}

	case endsElsewhere, q.Copy && l.unheard:
		// The status is not recorded, because the node may be a copy whose report is not about this
		// log. The node asks again once both ends agree.
		a = l.answer()
		if q.Seq > l.lastSeq && !l.moved {
			_ = h.noteBehind(ctx, &l) // The node reports an unwritable database itself.
			l.unheard = true
		}
		a.Unheard = q.Copy && l.unheard

	default:
		// After a probe, the node must first check that it still has the backlog that it reported
		// earlier. Until then, the earlier status must not be overwritten.
		a = l.answer()
		if q.Probe && counts(q) {
			a.Reported = h.reported(&l, q)
		}
		if a.Reported == nil {
			return a, h.noteSighting(ctx, &l, q)
		}
	}

	a.Kept, err = kept(ctx, r, q)
	return a, err
}

// handleUploadPiece adds a piece of a large payload to the site's upload in memory.
func (h *Headquarters) part(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	l, found, err := find(ctx, private.Reader(h.db), site, q.Name)
	if err != nil {
		return a, err
	}

	a = l.answer()
	switch {
	case l.moved:
		return a, nil
	case !found:
		return unknown(ctx, private.Reader(h.db), site, fleet.Answer{Error: fleet.Conflict})
	case q.Seq != l.lastSeq:
		a.Error = fleet.Conflict
		return a, nil
	case q.Upload.Size > fleet.MaxBytes:
		a.Error = fleet.Refused
		a.Reason = fmt.Sprintf("its payload has %d bytes, more than an event may have", q.Upload.Size)
		return a, nil
	}

	if a.Have, err = h.uploads.add(site, q.Upload, q.Items[0].Payload); err != nil {
		return a, err
	}
	a.Stored = 1
	return a, h.noteSighting(ctx, &l, q)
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
func check(q *fleet.Question, site string) error {
	lacksLogName := q.Name == "" && q.Do != fleet.Look
	isUpload := q.Do == fleet.Part || q.Do == fleet.TakeParts

	switch {
	case !fleet.SiteForm.MatchString(site):
		return fleet.ErrSite
	case lacksLogName || len(q.Name) > maxLogNameBytes:
		return errors.New("the log has no name")
	case len(q.LogID) > maxLogNameBytes || len(q.Host) > maxHostBytes:
		return errors.New("a name is too long")
	case !hasValidNumbers(q):
		return errors.New("a number is out of range")
	case !hasValidCounts(q):
		return errors.New("a count is out of range")
	case isUpload && !hasValidUpload(q):
		return errors.New("it does not describe one payload in pieces")
	}
	return nil
}

func hasValidNumbers(req *fleet.Question) bool {
	for _, number := range []int64{req.Prev, req.Parked, req.Head} {
		if number < 0 || number >= numberLimit {
			return false
		}
	}
	return req.Seq < numberLimit && req.Waits >= 0 && req.Waits <= maxLagMillis
}

func hasValidCounts(req *fleet.Question) bool {
	if counts(req) {
		if events := req.Report.Backlog.Events; events < 0 || events >= countLimit {
			return false
		}
	}

	previous := req.From
	if previous == nil {
		return true
	}
	return max(previous.Seq, previous.Resent, previous.First) < countLimit && previous.After >= 0
}

func hasValidUpload(req *fleet.Question) bool {
	return len(req.Items) == 1 && len(req.Upload.Sum) == sha256.Size && req.Upload.Size > 0 && req.Upload.Offset >= 0
}
