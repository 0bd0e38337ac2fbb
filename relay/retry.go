package relay

import (
	"cmp"
	"context"
	"slices"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// due returns the parked events to send now, each with the blocked ones of its aggregate. An
// event that has failed before may fail again, and nothing after it would be stored: so there
// is at most one, at the end.
func (r *Relay) due(ctx context.Context) (late []entry, err error) {
	if r.draining || time.Now().Before(r.lookAt) {
		return nil, nil
	}
	if err := r.catchUp(ctx); err != nil {
		return nil, err
	}
	now, rd := r.db.Now(), r.db.Reader()
	items, err := r.parked.Due(ctx, rd, now, r.opts.WindowRows)
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(items, func(a, b parked.Item) int { return cmp.Compare(failures(a), failures(b)) })
	for i, size := 0, 0; i < len(items) && len(late) < r.opts.WindowRows && size < r.opts.WindowBytes; i++ {
		line := items[i : i+1 : i+1]
		again := failures(items[i]) > 0
		if !again {
			blocked, err := r.parked.Following(ctx, rd, items[i].Aggregate(), items[i].Position, r.opts.WindowRows)
			if err != nil {
				return nil, err
			}
			line = append(line, blocked...)
		}
		events, err := r.sendable(ctx, line, now, r.opts.WindowBytes-size)
		if err != nil {
			return nil, err
		}
		for i := range events {
			events[i].again = again
			size += len(events[i].Payload)
		}
		late = append(late, events...)
		if again && len(events) > 0 {
			break
		}
	}
	if len(late) == 0 {
		err = r.scheduleParkedCheck(ctx, now)
	}
	return late, err
}

// sendable reads the events of a line that may be sent now, up to a size.
func (r *Relay) sendable(ctx context.Context, line []parked.Item, now time.Time, size int) (events []entry, err error) {
	for i := 0; i < len(line) && size > 0 && line[i].Position <= r.cursor.Position; i++ { // after a rebuild its turn comes with the log
		e, err := r.log.Read(ctx, line[i].Position-1, outbox.Page{Rows: 1, Through: line[i].Position})
		if err != nil {
			return events, err
		}
		if len(e) == 0 {
			return events, nil
		}
		wait, err := r.parked.TimeLeft(ctx, r.db.Reader(), &e[0], now)
		if err != nil {
			return events, err
		}
		if i == 0 {
			kept, err := r.keepParked(ctx, &e[0], wait)
			if err != nil {
				return nil, err
			}
			if kept {
				return nil, nil
			}
		}
		if wait > 0 {
			break
		}
		events = append(events, entry{Record: e[0], late: true})
		size -= len(e[0].Payload)
	}
	return events, nil
}

// failures returns how often an event has failed, including a failure that counted no attempt.
func failures(it parked.Item) int {
	if it.State == parked.Delayed && it.Cause != "" {
		return it.Attempts + 1
	}
	return it.Attempts
}

// keepParked leaves a due event parked if another one of its aggregate goes first, or if its time
// has not come: it was blocked until now, or the clock was set back.
func (r *Relay) keepParked(ctx context.Context, e *outbox.Record, wait time.Duration) (kept bool, err error) {
	err = r.guarded(ctx, func(tx *store.Tx) (err error) {
		kept, err = r.parked.Block(ctx, tx, e)
		if err != nil {
			return err
		}
		if !kept && wait > 0 {
			kept, err = true, r.parked.Postpone(ctx, tx, e, parked.ForTime(wait))
		}
		return err
	})
	return kept, err
}

// catchUp periodically takes up changes by other processes, a clock that was set back, and a
// changed OnDead.
func (r *Relay) catchUp(ctx context.Context) error {
	begun := time.Now()
	if begun.Before(r.searchAt) {
		return nil
	}
	n, err := r.parked.Count(ctx, r.db.Reader())
	if err == nil {
		r.update(func(s *Status) { s.Parked = n })
		err = r.parked.Reschedule(ctx, r.db)
	}
	if err == nil && n > 0 {
		err = r.guarded(ctx, func(tx *store.Tx) error { return r.parked.Restart(ctx, tx, false) })
	}
	r.searchAt = time.Now().Add(max(recheckPolls*r.opts.Poll, 100*time.Since(begun)))
	return err
}

// scheduleParkedCheck sets when to look for parked events again, if none can be sent now.
func (r *Relay) scheduleParkedCheck(ctx context.Context, now time.Time) error {
	next, err := r.parked.NextDue(ctx, r.db.Reader())
	if err != nil {
		return err
	}
	wait := r.opts.Poll // a person may have changed something
	if r.status.Load().Parked == 0 {
		wait = recheckPolls * r.opts.Poll // only the relay parks, and looks earlier when it does
	}
	if in := next.Sub(now); !next.IsZero() && in > 0 {
		wait = min(wait, in)
	}
	r.lookAt = time.Now().Add(wait)
	return nil
}
