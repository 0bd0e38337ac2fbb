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
	q, err := fleet.Decode(data)
	if err == nil {
		err = check(q, site)
	}
	var a fleet.Answer
	if err != nil {
		a = fleet.Answer{Error: fleet.Invalid, Reason: "the request cannot be read: " + err.Error()}
	} else if a, err = h.reply(ctx, site, q); err != nil {
		a = fleet.Answer{Error: fleet.Unavailable, Reason: err.Error()}
	}
	if a.Error == moved {
		return nil
	}

	a.By = h.opts.Name
	text, _ := json.Marshal(a) // none of its values can fail
	return text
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

	if ctx.Err() != nil || errors.Is(err, errBusy) {
		return a, err
	}
	switch {
	case isOwnTrouble(h.db, err), err == nil && a.Stored > 0:
		h.stored(ctx, site, err)
		h.doubts.noteFailure(site, nil)
	case a.Error == fleet.Conflict:
		h.doubts.noteFailure(site, errOutOfStep)
	case err != nil:
		h.doubts.noteFailure(site, err)
	}
	return a, err
}

// isDatabaseFailure reports whether a write has failed because of the database, and not because
// of the request.
func isOwnTrouble(db *store.DB, err error) bool {
	_, unwritable := db.Trouble()
	return err != nil && (store.IsUnavailable(err) || unwritable != nil)
}

// handleImport handles VerbImport and VerbImportUpload. It waits until the scheduler gives the
// request access to the database's writer.
func (h *Headquarters) takeInTurn(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	if q.Do == fleet.TakeParts {
		if q.Items[0].Payload, err = h.uploads.whole(site, q.Upload); err != nil {
			return a, err
		}
	}

	if !h.turns.do(ctx, len(q.Items), func() { a, err = h.take(ctx, site, q) }) {
		return a, errBusy
	}
	if err != nil {
		return a, err
	}

	if q.Do == fleet.TakeParts {
		h.uploads.remove(site, q.Upload)
	}
	return a, err
}

// handleTail tells a node where its log ends at headquarters. If both ends agree on that, it
// also records the node's status.
func (h *Headquarters) reportTail(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	r := private.Reader(h.db)
	l, found, err := find(ctx, r, site, q.Name)
	switch {
	case err != nil:
		return a, err // a node that hears that its log is unknown would begin another one
	case !found:
		if a, err = unknown(ctx, r, site, a); err != nil {
			return a, err
		}
		if a.Error != "" {
			return a, nil
		}

	case q.Report != nil && (q.Seq != l.lastSeq || q.Last.ID != l.eventID), q.Copy && l.unheard:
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
	a = l.answer()
	switch {
	case err != nil:
		return a, err
	case l.moved:
		return a, nil
	case !found:
		return unknown(ctx, private.Reader(h.db), site, fleet.Answer{Error: fleet.Conflict})
	case q.Seq != l.lastSeq:
		a.Error = fleet.Conflict
		return a, nil
	case q.Upload.Size > fleet.MaxBytes:
		a.Error, a.Reason = fleet.Refused, fmt.Sprintf("its payload has %d bytes, more than an event may have", q.Upload.Size)
		return a, nil
	}

	if a.Have, err = h.uploads.add(site, q.Upload, q.Items[0].Payload); err != nil {
		return a, err
	}
	a.Stored = 1
	return a, h.noteSighting(ctx, &l, q)
}

// validateRequest rejects a request that no real node would send.
func check(q *fleet.Question, site string) error {
	switch inPieces := q.Do == fleet.Part || q.Do == fleet.TakeParts; {
	case !fleet.SiteForm.MatchString(site):
		return fleet.ErrSite
	case len(q.Name) > 64, q.Name == "" && q.Do != fleet.Look:
		return errors.New("the log has no name")
	case len(q.LogID) > 64 || len(q.Host) > 4096:
		return errors.New("a name is too long")
	case q.Seq >= 1<<62 || q.Waits < 0 || q.Waits > 1<<50 || min(q.Prev, q.Parked, q.Head) < 0 || max(q.Prev, q.Parked, q.Head) >= 1<<62:
		return errors.New("a number is out of range")
	case counts(q) && (q.Report.Backlog.Events < 0 || q.Report.Backlog.Events >= 1<<50),
		q.From != nil && (max(q.From.Seq, q.From.Resent, q.From.First) >= 1<<50 || q.From.After < 0):
		return errors.New("a count is out of range")
	case inPieces && (len(q.Items) != 1 || len(q.Upload.Sum) != sha256.Size || q.Upload.Size <= 0 || q.Upload.Offset < 0):
		return errors.New("it does not describe one payload in pieces")
	}
	return nil
}
