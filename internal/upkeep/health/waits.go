package health

import (
	"context"
	"time"

	"outlog/internal/engine/parked"
	"outlog/internal/upkeep/delivery"
	"outlog/outbox"
	"outlog/store"
)

// Waits says since when a consumer's events have been waiting. A time is zero if no such event
// exists.
type Waits struct {
	// Untried is since when an event has been due that has not failed.
	Untried time.Time
	// Overdue is since when the retry of a failed event has been due.
	Overdue time.Time
	// Recent has a time for each of the first two aggregates that began to fail after the last
	// success: when its first failed attempt began.
	Recent []time.Time
	// Unread counts the waiting events that have no parked row; see delivery.FirstUnread.
	Unread int64
	// Delay describes the oldest undelivered event.
	Delay delivery.Delay
	// Due estimates the waiting and failing events, once the delay is half of MaxDelay.
	Due int64
	// Progress has the stored result of the last attempt, which survives a restart.
	Progress parked.Progress
	// WasDown says that this attempt met an outage, and that none has finished since the restart.
	WasDown bool
}

// clockSlack is how far a stored time may lie ahead before the clock counts as set back. It
// covers what happens between the start of a health check and its reads.
const clockSlack = 5 * time.Second

// ReadWaits sets c.Waits. It reads only the delay if a success within Patience rules out a stall and the
// consumer is far from its MaxDelay. Every query has a limit, so the cost does not grow with the backlog.
func (c *ConsumerFacts) ReadWaits(ctx context.Context, q store.Querier, now time.Time) (err error) {
	if c.Waits.Delay, err = delivery.ReadDelay(ctx, q, c.Name, c.Position, now); err != nil {
		return err
	}
	if c.nearLimit() {
		backlog := c.Backlog
		if err := backlog.ReadLag(ctx, q, c.Name, c.Position, now, false); err != nil {
			return err
		}
		c.Waits.Due = backlog.Due
	}
	success := c.lastSuccess(now)
	stopped := c.Paused && c.PausedReason == GoneReason
	if !stopped && (c.Paused || now.Sub(success) < Patience && !c.nearLimit()) {
		return nil
	}
	if records, err := parked.HasRecords(ctx, q); err != nil || !records {
		return err
	}
	w := &c.Waits
	if w.Progress, err = parked.ReadProgress(ctx, q, c.Name); err != nil {
		return err
	}
	if err := w.readUnread(ctx, q, c.Name, c.Position, now); err != nil {
		return err
	}
	if c.Parked == 0 {
		return nil
	}
	for _, state := range []string{parked.Retrying, parked.Delayed, parked.Running} {
		if err := w.readDue(ctx, q, c.Name, state, now); err != nil {
			return err
		}
	}
	if c.failedBeforeStart() {
		if w.WasDown, err = delivery.MetOutage(ctx, q, c.Name, w.Progress.Last.At); err != nil {
			return err
		}
	}
	w.Recent, err = delivery.BeganToFail(ctx, q, c.Name, success)
	return err
}

// readUnread looks at the unread events. It reads more than the first, because that one may be for later.
func (w *Waits) readUnread(ctx context.Context, q store.Querier, name string, cursor int64, now time.Time) error {
	n, first, err := delivery.FirstUnread(ctx, q, name, cursor)
	w.Unread = n
	for _, r := range first {
		w.Untried = earlierOf(w.Untried, dueAt(r, now))
	}
	return err
}

// readDue looks at the parked events of one state that have been due the longest.
func (w *Waits) readDue(ctx context.Context, q store.Querier, name, state string, now time.Time) error {
	untried, overdue, err := delivery.DueSince(ctx, q, name, state, now.Add(-Patience))
	if !untried.IsZero() {
		w.Untried = earlierOf(w.Untried, untried)
	}
	if !overdue.IsZero() && state != parked.Running {
		w.Overdue = earlierOf(w.Overdue, overdue)
	}
	return err
}

// dueAt returns when an event could first be sent. An event from the future was stored before
// the clock was set back, so it counts as old.
func dueAt(r outbox.Record, now time.Time) time.Time {
	if r.CreatedAt.After(now.Add(clockSlack)) {
		r.CreatedAt = time.UnixMicro(0)
	}
	return r.DueAt()
}

// earlierOf is earliest for a first time that may be unset.
func earlierOf(known, t time.Time) time.Time {
	if known.IsZero() {
		return t
	}
	return earliest(known, t)
}
