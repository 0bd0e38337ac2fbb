package health

import (
	"cmp"
	"context"
	"math"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
	"outlog/store"
)

// PendingWork is what the log shows about a consumer's unfinished events. A time is zero if there
// is no such event.
type PendingWork struct {
	// UntriedSince is the earliest due time of an event that has not failed.
	UntriedSince time.Time
	// RetryOverdueSince is the earliest due time of a retry, if that is at least one
	// rules.CheckInterval ago.
	RetryOverdueSince time.Time

	// NewFailureTimes has a time for each of the first two aggregates that began to fail after the
	// last success.
	NewFailureTimes []time.Time
	// Stuck counts the events that have failed, died or been blocked since the last success. The
	// count is capped, but not below rules.ManyFailures.
	Stuck int64
	// LongFailing counts the events that have each been failing for rules.LongFailureTime.
	LongFailing int64
	// Waiting counts the events that have not failed. Of those, Running are in flight, and Unread are
	// not parked. They are read only if a reason may show them.
	Waiting, Running, Unread int64

	// BrokenTenants are the newest first. UntriedSince, RetryOverdueSince, NewFailureTimes and Stuck leave out the events of
	// the tenants in excused.
	BrokenTenants []parked.FailingTenant
	excused       []string

	// Delay describes the oldest undelivered event.
	Delay delivery.Delay
	// ResumedAt is when an operator last resumed the consumer. It is read only if the delay exceeds
	// MaxDelay.
	ResumedAt time.Time
	// SilentSince is when the last event arrived, if that is longer ago than SilentAfter.
	SilentSince time.Time
	// Due estimates the waiting and failing events. It is read together with Unread.
	Due int64

	// Progress has the stored result of the last attempt, which survives a restart.
	Progress parked.Progress
	// StoppedAt is the last attempt, if an Apply handler's outage has stopped the consumer at its event.
	StoppedAt *parked.Response
	// WasDownBeforeStart is true if an outage made the previous process's last attempt fail, and
	// this process has not finished an attempt yet.
	WasDownBeforeStart bool
}

// clockTolerance is how far in the future a stored time may be before the clock counts as set back.
// It allows for writes between the start of a health check and its reads.
const clockTolerance = 2 * rules.CheckInterval

// ReadPending reads what a health check needs to tell whether a consumer is stalled, failing or
// late, and stores it in c.Pending. Every query has a limit, so the cost does not grow with the
// backlog.
func (c *ConsumerFacts) ReadPending(ctx context.Context, q store.Querier, now time.Time) (err error) {
	pending := &c.Pending
	if pending.Delay, err = delivery.ReadDelay(ctx, q, c.Name, c.Position, now); err != nil {
		return err
	}
	if pending.SilentSince, err = c.readSilentSince(ctx, q, now); err != nil {
		return err
	}
	if c.MaxDelay > 0 && pending.Delay.Age > c.MaxDelay {
		pending.ResumedAt = timeOrZero(c.resumedAt)
	}

	// The remaining facts matter only for a consumer that should be delivering events.
	isPausedByOperator := c.Paused && c.PausedBy != parked.ByReceiver
	isCaughtUp := pending.Delay.FirstUndelivered == 0 && c.Parked+c.Dead == 0
	if c.Live == nil || isPausedByOperator || isCaughtUp {
		return nil
	}

	if err := c.readUnreadSince(ctx, q); err != nil {
		return err
	}
	lastSuccess := c.lastSuccessAt(now)

	if pending.Progress, err = parked.ReadProgress(ctx, q, c.Name); err != nil {
		return err
	}
	if pending.StoppedAt, err = delivery.StoppedAt(ctx, q, c.Name, pending.Progress.Last); err != nil {
		return err
	}
	if err := c.readDueTimes(ctx, q, now); err != nil {
		return err
	}
	if err := c.readFailures(ctx, q, lastSuccess, now); err != nil {
		return err
	}
	return c.readBacklogSize(ctx, q, lastSuccess, now)
}

// readUnreadSince finds the broken tenants, and sets Pending.UntriedSince from the unread events of the others.
func (c *ConsumerFacts) readUnreadSince(ctx context.Context, q store.Querier) (err error) {
	pending := &c.Pending
	if c.Failing+c.Dead > 0 {
		if pending.BrokenTenants, err = readBrokenTenants(ctx, q, c.Name); err != nil {
			return err
		}
	}

	pending.excused = c.excusedPrefixes()
	pending.UntriedSince = pending.Delay.UnreadSince
	if len(pending.excused) > 0 && !pending.UntriedSince.IsZero() {
		pending.UntriedSince, err = delivery.UnreadSinceExcept(ctx, q, c.Name, pending.excused)
	}
	return err
}

// readBacklogSize counts the waiting events as the status does. That is the costliest step of a
// check, so it is done only if a message may show the count.
func (c *ConsumerFacts) readBacklogSize(ctx context.Context, q store.Querier, lastSuccess, now time.Time) error {
	const anyHead = 0 // No cause depends on it.
	facts := c.ruleFacts(anyHead, now)
	makesNoProgress := facts.Has(rules.Stalled) || facts.Has(rules.AllFailing)
	mayBeCritical := makesNoProgress && now.Sub(lastSuccess) >= rules.StallTimeout
	if !mayBeCritical && !c.Paused && !c.needsTrend() {
		return nil
	}

	backlog := c.Backlog
	const allowFullScan = false
	if err := backlog.ReadLag(ctx, q, c.Name, c.Position, now, allowFullScan); err != nil {
		return err
	}
	c.Pending.Due = backlog.Due
	c.Pending.Unread = backlog.LagEvents
	c.Pending.Waiting = backlog.Waiting
	c.Pending.Running = backlog.InFlight
	return nil
}

// readDueTimes finds out since when the consumer's parked events have been due, which shows whether
// it is stalled. It updates Pending.UntriedSince for events that have not failed, and
// Pending.RetryOverdueSince for retries that should have begun.
func (c *ConsumerFacts) readDueTimes(ctx context.Context, q store.Querier, now time.Time) error {
	pending := &c.Pending
	countByState := map[parked.State]int64{
		parked.Retrying: c.Retrying,
		parked.Delayed:  c.Delayed,
		parked.Running:  c.Executing,
	}

	for state, count := range countByState {
		if count == 0 {
			continue
		}
		untriedDueAt, retryDueAt, err := delivery.DueSince(ctx, q, c.Name, state, now, pending.excused)
		if err != nil {
			return err
		}

		pending.UntriedSince = earlierOf(pending.UntriedSince, untriedDueAt)
		isRetryOverdue := state != parked.Running && now.Sub(retryDueAt) >= rules.CheckInterval
		if isRetryOverdue {
			pending.RetryOverdueSince = earlierOf(pending.RetryOverdueSince, retryDueAt)
		}
	}
	return nil
}

// readFailures reads the facts about the consumer's failing and dead events.
func (c *ConsumerFacts) readFailures(ctx context.Context, q store.Querier, lastSuccess, now time.Time) (err error) {
	if c.Failing+c.Dead == 0 {
		return nil
	}
	pending := &c.Pending

	if c.failedBeforeStart() {
		pending.WasDownBeforeStart, err = delivery.FailedInOutage(ctx, q, c.Name, pending.Progress.Last.At)
		if err != nil {
			return err
		}
	}
	if failingFor(c.Backlog, now) >= rules.LongFailureTime {
		pending.LongFailing, err = delivery.CountLongFailing(ctx, q, c.Name, now.Add(-rules.LongFailureTime))
		if err != nil {
			return err
		}
	}

	if pending.NewFailureTimes, err = delivery.FirstFailureTimes(ctx, q, c.Name, lastSuccess, pending.excused); err != nil {
		return err
	}
	pending.Stuck, err = delivery.CountStuck(ctx, q, c.Name, lastSuccess, pending.excused)
	return err
}

// failingFor returns how long the oldest failing event has been failing. That is unknown after the
// clock was set back. It then returns the maximum duration, so that the rules rely on their own
// timer.
func failingFor(backlog delivery.Backlog, now time.Time) time.Duration {
	switch {
	case backlog.LongestFailing == nil:
		return 0
	case backlog.LongestFailing.Since.After(now.Add(clockTolerance)):
		return math.MaxInt64
	}
	return max(0, now.Sub(backlog.LongestFailing.Since))
}

// lastSuccessAt returns when the consumer last delivered an event, or the zero time. It ignores a
// time in the future, which was recorded before the clock was set back.
func (c *ConsumerFacts) lastSuccessAt(now time.Time) (latest time.Time) {
	candidates := []time.Time{timeOrZero(c.LastSuccess)}
	if c.Live != nil {
		// Round(0) strips the monotonic reading, so that wall clock times are compared.
		candidates = append(candidates, c.Live.LastSuccessAt.Round(0))
	}

	for _, t := range candidates {
		isInFuture := t.After(now.Add(clockTolerance))
		if t.After(latest) && !isInFuture {
			latest = t
		}
	}
	return latest
}

// lastFailure returns the first line of the last finished attempt's error, or "" if that attempt
// did not fail. Until this process has finished an attempt, it uses the stored result.
func (c *ConsumerFacts) lastFailure() string {
	switch {
	case !c.Live.LastFailureAt.IsZero():
		return cmp.Or(retry.FirstLine(c.Live.LastFailure), "no reason given")
	case c.failedBeforeStart():
		return cmp.Or(retry.FirstLine(c.Pending.Progress.Last.Answer), "no reason given")
	}
	return ""
}

// failedBeforeStart reports whether the last finished attempt is a failure that an earlier process
// has stored.
func (c *ConsumerFacts) failedBeforeStart() bool {
	last := c.Pending.Progress.Last
	isLatestResult := c.Live.LastFailureAt.IsZero() && last.At.After(c.Live.LastSuccessAt)
	return last.Failed && isLatestResult && last.At.Before(c.Live.Engine.ActiveSince)
}

// earlierOf returns the earlier of two times, ignoring a time that is zero.
func earlierOf(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}
