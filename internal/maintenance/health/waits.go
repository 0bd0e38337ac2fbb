package health

import (
	"cmp"
	"context"
	"math"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health/rules"
	"outlog/store"
)

// PendingWork is what the log shows about a consumer's unfinished events. A time is zero if there is
// no such event.
type Waits struct {
	// UntriedSince is the earliest due time of an event that has not failed.
	Untried time.Time
	// RetryOverdueSince is the earliest due time of a retry, if that is at least one
	// rules.CheckInterval ago.
	Overdue time.Time

	// NewFailureTimes has a time for each of the first two aggregates that began to fail after the
	// last success.
	Recent []time.Time
	// Stuck counts the events that have failed, died or been blocked since the last success. The
	// count is capped, but not below rules.ManyFailures.
	Stuck int64
	// LongFailing counts the events that have each been failing for rules.LongFailureTime.
	Lasting int64
	// Unread counts the waiting events that are not parked. It is read only if a reason may show it.
	Unread int64

	// Delay describes the oldest undelivered event.
	Delay delivery.Delay
	// ResumedAt is when an operator last resumed the consumer. It is read only if the delay exceeds
	// MaxDelay.
	Resumed time.Time
	// SilentSince is when the last event arrived, if that is longer ago than SilentAfter.
	SilentSince time.Time
	// Due estimates the waiting and failing events. It is read together with Unread.
	Due int64

	// Progress has the stored result of the last attempt, which survives a restart.
	Progress parked.Progress
	// WasDownBeforeStart is true if an outage made the previous process's last attempt fail, and
	// this process has not finished an attempt yet.
	WasDown bool
}

// clockTolerance is how far in the future a stored time may be before the clock counts as set back.
// It allows for writes between the start of a health check and its reads.
const clockSlack = 2 * rules.Check

// ReadPending sets c.Pending. Every query has a limit, so the cost does not grow with the backlog.
func (c *ConsumerFacts) ReadWaits(ctx context.Context, q store.Querier, now time.Time) (err error) {
	w := &c.Waits
	if w.Delay, err = delivery.ReadDelay(ctx, q, c.Name, c.Position, now); err != nil {
		return err
	}
	if w.SilentSince, err = c.readSilence(ctx, q, now); err != nil {
		return err
	}
	if c.MaxDelay > 0 && w.Delay.Age > c.MaxDelay {
		if w.Resumed, err = lastResume(ctx, q, c.Name); err != nil {
			return err
		}
	}

	// The remaining facts matter only for a consumer that should be delivering events.
	pausedByPerson := c.Paused && c.PausedReason != GoneReason
	finished := w.Delay.Floor == 0 && c.Parked+c.Dead == 0
	if c.Live == nil || pausedByPerson || finished {
		return nil
	}

	w.Untried = w.Delay.UnreadSince
	success := c.lastSuccess(now)
	needsBacklogSize := c.Paused || c.nearLimit() || now.Sub(success) >= rules.Patience
	if needsBacklogSize {
		backlog := c.Backlog
		const allowFullScan = false
		if err := backlog.ReadLag(ctx, q, c.Name, c.Position, now, allowFullScan); err != nil {
			return err
		}
		w.Due = backlog.Due
		w.Unread = backlog.LagEvents
	}

	if w.Progress, err = parked.ReadProgress(ctx, q, c.Name); err != nil {
		return err
	}
	if err := c.readDueTimes(ctx, q, now); err != nil {
		return err
	}
	return c.readFailures(ctx, q, success, now)
}

// readDueTimes updates UntriedSince and RetryOverdueSince with the parked events that are due.
func (c *ConsumerFacts) readDueTimes(ctx context.Context, q store.Querier, now time.Time) error {
	w := &c.Waits
	countByState := map[parked.State]int64{
		parked.Retrying: c.Retrying,
		parked.Delayed:  c.Delayed,
		parked.Running:  c.Executing,
	}

	for state, count := range countByState {
		if count == 0 {
			continue
		}
		untried, failed, err := delivery.DueSince(ctx, q, c.Name, state, now)
		if err != nil {
			return err
		}

		w.Untried = earlierOf(w.Untried, untried)
		if state != parked.Running && now.Sub(failed) >= rules.Check {
			w.Overdue = earlierOf(w.Overdue, failed)
		}
	}
	return nil
}

// readFailures reads the facts about the consumer's failing and dead events.
func (c *ConsumerFacts) readFailures(ctx context.Context, q store.Querier, success, now time.Time) (err error) {
	if c.Failing+c.Dead == 0 {
		return nil
	}
	w := &c.Waits

	if c.failedBeforeStart() {
		w.WasDown, err = delivery.MetOutage(ctx, q, c.Name, w.Progress.Last.At)
		if err != nil {
			return err
		}
	}
	if failingFor(c.Backlog, now) >= rules.Long {
		w.Lasting, err = delivery.CountLasting(ctx, q, c.Name, now.Add(-rules.Long))
		if err != nil {
			return err
		}
	}

	if w.Recent, err = delivery.BeganToFail(ctx, q, c.Name, success); err != nil {
		return err
	}
	w.Stuck, err = delivery.CountStuck(ctx, q, c.Name, success)
	return err
}

// failingFor returns how long the oldest failing event has been failing. That is unknown after the
// clock was set back. It then returns the maximum duration, so that the rules rely on their own timer.
func failingFor(b delivery.Backlog, now time.Time) time.Duration {
	switch {
	case b.Retried == nil:
		return 0
	case b.Retried.Since.After(now.Add(clockSlack)):
		return math.MaxInt64
	}
	return max(0, now.Sub(b.Retried.Since))
}

// lastSuccessAt returns when the consumer last delivered an event, or the zero time. It ignores a
// time in the future, which was recorded before the clock was set back.
func (c *ConsumerFacts) lastSuccess(now time.Time) (at time.Time) {
	candidates := []time.Time{timeOrZero(c.LastSuccess)}
	if c.Live != nil {
		// Round(0) strips the monotonic reading, so that wall clock times are compared.
		candidates = append(candidates, c.Live.LastSuccessAt.Round(0))
	}

	for _, t := range candidates {
		isInFuture := t.After(now.Add(clockSlack))
		if t.After(at) && !isInFuture {
			at = t
		}
	}
	return at
}

// lastFailure returns the first line of the last finished attempt's error, or "" if that attempt did
// not fail. Until this process has finished an attempt, it uses the stored result.
func (c *ConsumerFacts) lastFailure() string {
	switch {
	case !c.Live.LastFailureAt.IsZero():
		return cmp.Or(retry.FirstLine(c.Live.LastFailure), "no reason given")
	case c.failedBeforeStart():
		return cmp.Or(retry.FirstLine(c.Waits.Progress.Last.Answer), "no reason given")
	}
	return ""
}

// failedBeforeStart reports whether the last finished attempt is a failure that an earlier process
// has stored.
func (c *ConsumerFacts) failedBeforeStart() bool {
	last := c.Waits.Progress.Last
	isLatestResult := c.Live.LastFailureAt.IsZero() && last.At.After(c.Live.LastSuccessAt)
	return last.Failed && isLatestResult && last.At.Before(c.Live.ActiveSince)
}

// earlierOf returns the earlier of two times, ignoring a time that is zero.
func earlierOf(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}
