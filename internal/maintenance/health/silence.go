package health

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health/rules"
	"outlog/store"
)

// readSilentSince returns when a target last had a new event, if that is longer ago than SilentAfter.
// Otherwise it returns the zero time. c.Pending.Delay must have been read.
func (c *ConsumerFacts) readSilence(ctx context.Context, q store.Querier, now time.Time) (time.Time, error) {
	if c.SilentAfter == 0 || now.Sub(c.lastSuccess(now)) <= c.SilentAfter {
		return time.Time{}, nil
	}

	// A waiting event ends the silence. But it must have waited for ConfirmTime, because an event
	// that the target's `when` filters out also waits for a moment.
	settled := now.Add(-rules.Confirm)
	if unread := c.Waits.Delay.UnreadSince; !unread.IsZero() && !unread.After(settled) {
		return time.Time{}, nil
	}
	since, err := delivery.LastArrival(ctx, q, c.Name, settled)
	if err != nil {
		return time.Time{}, err
	}
	p, err := parked.ReadProgress(ctx, q, c.Name)
	if err != nil {
		return time.Time{}, err
	}
	lastAttempt := p.SucceededAt
	if c.Failing == 0 { // so it was not the retry of an old event. Its event may have been discarded since
		lastAttempt = p.Last.At
	}
	since = slices.MaxFunc([]time.Time{since, lastAttempt, c.lastSuccess(now)}, time.Time.Compare)
	if now.Sub(since) <= c.SilentAfter {
		return time.Time{}, nil
	}

	// The time in which outlog was stopped does not count as silence.
	stopped, err := stoppedFor(ctx, q, since)
	if err != nil {
		return time.Time{}, err
	}
	if now.Sub(since)-stopped <= c.SilentAfter {
		return time.Time{}, nil
	}
	return since, nil
}

// silentReason describes a target that has had no new event for longer than SilentAfter.
func (c *ConsumerFacts) silent(now time.Time) Reason {
	detail := fmt.Sprintf("%s has had no new event since %s", human.Printable(c.Name), clock(c.Waits.SilentSince, now))
	return TargetSilent.Of(Component(c.Name), detail, "check that the application still writes its events, and compare the target's types and when with `outlog events`; "+
		"if "+human.Duration(c.SilentAfter)+" without an event is normal, raise the target's silent_after")
}
