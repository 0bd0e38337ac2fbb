package relay

import (
	"context"
	"errors"
	"time"
)

// hold is a conflict that a person must resolve, with the stream's state when the relay found
// it. Until something changes it asks the server seldom, and reads no message again.
type hold struct {
	err   *ForeignStreamError
	tail  Tail
	known bool // the stream's mark was
	until time.Time
}

// holds returns why the relay still waits for a person, nil if it has to reconcile again.
func (r *Relay) holds(ctx context.Context) error {
	h := r.held
	if h == nil {
		return nil
	}
	if known, err := r.knows(ctx, h.tail.Mark); err != nil || known != h.known {
		r.held = nil // `outlog identity keep` was run
		return err
	}
	if time.Now().Before(h.until) {
		return h.err
	}
	t, err := r.pub.Tail(ctx)
	if err != nil {
		return err
	}
	if t != h.tail {
		r.held = nil
		return nil
	}
	h.until = time.Now().Add(farther * r.opts.BackoffMax)
	return h.err
}

// needsPerson reports whether an outage lasts until a person decides.
func needsPerson(err error) bool {
	_, ok := errors.AsType[*ForeignStreamError](err)
	return ok
}
