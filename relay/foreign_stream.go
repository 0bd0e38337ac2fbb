package relay

import (
	"context"
	"errors"
	"time"
)

// operatorWait is a conflict that a person must resolve, with the stream's state when the relay found
// it. Until something changes it asks the server seldom, and reads no message again.
type operatorWait struct {
	err   *ForeignStreamError
	tail  Tail
	known bool // the stream's mark was
	until time.Time
}

// awaitsOperator returns why the relay still waits for a person, nil if it has to reconcile again.
func (r *Relay) awaitsOperator(ctx context.Context) error {
	h := r.operatorWait
	if h == nil {
		return nil
	}
	if known, err := r.ownsMark(ctx, h.tail.Mark); err != nil || known != h.known {
		r.operatorWait = nil // `outlog identity keep` was run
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
		r.operatorWait = nil
		return nil
	}
	h.until = time.Now().Add(externalFactor * r.opts.BackoffMax)
	return h.err
}

// needsPerson reports whether an outage lasts until a person decides.
func needsPerson(err error) bool {
	_, ok := errors.AsType[*ForeignStreamError](err)
	return ok
}
