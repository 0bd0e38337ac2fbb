package relay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Events that the relay cannot publish, or not yet, are set aside in package parked, as
// those of consumer 'relay', and the log goes on without them.
//
// An event is parked before anything later is published, in a transaction of its own. The
// cursor may follow later: a parked event stays parked when the log is read again, so neither
// a crash, nor a stream that lost its tail, nor a rebuild needs to know where the cursor was
// when it was parked.

// notSetAside is the SQL condition that event o is neither parked nor discarded at the relay.
const notSetAside = `NOT EXISTS (SELECT 1 FROM ` + parked.OfRelay + ` k WHERE k.event_id = o.event_id)
	AND NOT EXISTS (SELECT 1 FROM ` + parked.DiscardedAtRelay + ` d WHERE d.event_id = o.event_id)`

// aside is an event that is to be parked, and why.
type aside struct {
	event *outbox.Record
	wait  parked.Wait
}

// sift splits a page of the log into the events to publish and those to set aside.
func (r *Relay) sift(ctx context.Context, page []outbox.Record) (entries []entry, asides []aside, err error) {
	passed, err := r.parked.Passed(ctx, r.db.Reader(), page[0].Position, page[len(page)-1].Position)
	if err != nil {
		return nil, nil, fmt.Errorf("look for parked events: %w", err)
	}
	entries = make([]entry, 0, len(page))
	waiting := map[outbox.Aggregate]bool{} // those that this page sets aside
	after, now := r.cursor.Position, r.db.Now()
	for i := range page {
		e := &page[i]
		finished, blocked := passed[e.Position]
		wait, err := r.parked.TimeLeft(ctx, r.db.Reader(), e, now)
		if err != nil {
			return nil, nil, fmt.Errorf("look for an operator's retry: %w", err)
		}
		if finished {
			after = e.Position
			continue
		}
		switch {
		case wait > 0 && !blocked:
			asides = append(asides, aside{e, parked.ForTime(wait)})
			waiting[e.Aggregate()] = true
			r.checkParkedWithin(wait)
		case blocked, len(waiting) > 0 && waiting[e.Aggregate()]:
			asides = append(asides, aside{e, parked.Wait{State: parked.Blocked, Reason: parked.WaitsInLine}})
		default:
			entries = append(entries, entry{Record: *e, after: after})
		}
		after = e.Position
	}
	return entries, asides, nil
}

// parkBlocker parks the next event of the log, which holds up the others.
func (r *Relay) parkBlocker(ctx context.Context, e *outbox.Record) error {
	cause := r.blame.last.err
	r.opts.Logger.Warn("the broker did not store the event; it is parked while others are tried", "event", e.EventID, "type", e.Type,
		"position", e.Position, "error", cause)
	r.blame.passed++
	wait := r.retryIn(1)
	r.checkParkedWithin(wait)
	return r.setAside(ctx, []aside{{e, parked.Wait{State: parked.Delayed, For: wait, Reason: cause.Error(), Cause: parked.Outage}}})
}

// setAside parks events for the first time.
func (r *Relay) setAside(ctx context.Context, asides []aside) error {
	if len(asides) == 0 {
		return nil
	}
	err := r.guardedDurable(ctx, func(tx *store.Tx) error {
		for _, a := range asides {
			err := r.parked.Park(ctx, tx, a.event, a.wait)
			if err != nil {
				return err
			}
			if a.wait.State == parked.Blocked { // the blocking event may have been discarded since
				_, err = r.parked.Next(ctx, tx, a.event.Aggregate())
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("park events after position %d: %w", r.cursor.Position, err)
	}
	r.update(func(s *Status) { s.Parked += len(asides) })
	return nil
}

// postpone keeps a parked event from being sent now, with no attempt counted.
func (r *Relay) postpone(ctx context.Context, e *outbox.Record, w parked.Wait) error {
	return r.guardedDurable(ctx, func(tx *store.Tx) error { return r.parked.Postpone(ctx, tx, e, w) })
}

// fail records a failed attempt of an event, and parks it if it is not parked. It does nothing
// for an event that was discarded meanwhile.
func (r *Relay) fail(ctx context.Context, e *outbox.Record, cause error, wasParked bool) error {
	if err := r.hook("relay.before-park"); err != nil {
		return err
	}
	f := parked.Failure{Error: cause.Error()}
	if refused, ok := errors.AsType[*RefusedError](cause); ok {
		f.Error = refused.reasonText()
	}
	err := r.guardedDurable(ctx, func(tx *store.Tx) error {
		f.Attempt = 0
		was, err := r.parked.Get(ctx, tx, e.EventID)
		switch {
		case err != nil, len(was) == 0 && wasParked, len(was) > 0 && was[0].State == parked.Dead: // it was sent once more before it was
			return err
		case len(was) > 0:
			f.Attempt = was[0].Attempts
		}
		f.Attempt++
		f.Dead, f.Retry = f.Attempt >= r.opts.MaxAttempts, r.retryIn(f.Attempt)
		return r.parked.Fail(ctx, tx, e, f)
	})
	if err != nil {
		return fmt.Errorf("park the event at position %d: %w", e.Position, err)
	}
	if f.Attempt == 0 {
		return nil
	}
	r.checkParkedWithin(f.Retry)
	r.update(func(s *Status) {
		s.Refused++
		if !wasParked {
			s.Parked++
		}
	})
	log, state := r.opts.Logger.With("event", e.EventID, "type", e.Type, "position", e.Position, "attempt", f.Attempt, "error", f.Error), parked.Retrying
	if f.Dead {
		state = parked.Dead
		log.Error("event cannot be published and is dead")
	} else {
		log.Warn("event is refused by the broker and parked", "next_in", f.Retry.Round(time.Millisecond))
	}
	r.traceRefused(ctx, e, f.Attempt, state, f.Error)
	return nil
}

// retryIn is the delay after the n-th failure.
func (r *Relay) retryIn(n int) time.Duration {
	return retry.Jitter(r.opts.RetryMin, r.opts.RetryMax, n)
}

// checkParkedWithin makes the relay look for due events no later than in d, or in Poll.
func (r *Relay) checkParkedWithin(d time.Duration) {
	if at := time.Now().Add(min(d, r.opts.Poll)); at.Before(r.lookAt) {
		r.lookAt = at
	}
}
