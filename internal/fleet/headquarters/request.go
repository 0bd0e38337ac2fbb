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

// moved is the error for a request that another headquarters responds to: this one stays silent.
const moved = "moved"

// errBusy is the reason given to a request that finds no room, or gets no turn in time.
var errBusy = errors.New("it is busy with other sites; this site tries again soon")

// answer responds to one request, unless that is another headquarters' job.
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
		return fleet.Answer{Error: fleet.Invalid, Reason: fmt.Sprintf("headquarters does not know the request %.40q; it may need a newer version", q.Do)}, nil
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

// isOwnTrouble reports whether an error of a write is the database's fault and not the request's.
func isOwnTrouble(db *store.DB, err error) bool {
	_, unwritable := db.Trouble()
	return err != nil && (store.IsUnavailable(err) || unwritable != nil)
}

// takeInTurn runs take when the request's turn at the writer has come.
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

// reportTail says where a site's log ends here.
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
		// The node may be a copy, whose report says nothing about this log; it asks again once it agrees.
		a = l.answer()
		if q.Seq > l.lastSeq && !l.moved {
			_ = h.noteBehind(ctx, &l) // the node itself reports a log that cannot be written
			l.unheard = true
		}
		a.Unheard = q.Copy && l.unheard
	default:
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

// part keeps a piece of a large payload.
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

// check refuses a request that no real node would send.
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
