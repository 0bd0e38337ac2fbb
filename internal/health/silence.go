package health

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
	"outlog/store"
)

// readSilentSince returns when a target last had a new event, if that is longer ago than
// SilentAfter. Otherwise it returns the zero time. c.Pending.Delay must have been read.
func (c *ConsumerFacts) readSilentSince(ctx context.Context, q store.Querier, now time.Time) (time.Time, error) {
	if c.SilentAfter == 0 || now.Sub(c.lastSuccessAt(now)) <= c.SilentAfter {
		return time.Time{}, nil
	}

	// A waiting event ends the silence. But it must have waited for ConfirmTime, because an event
	// that the target's `when` filters out also waits for a moment.
	cutoff := now.Add(-rules.ConfirmTime)
	unreadSince := c.Pending.Delay.UnreadSince
	if !unreadSince.IsZero() && !unreadSince.After(cutoff) {
		return time.Time{}, nil
	}

	lastActivity, err := c.readLastActivity(ctx, q, cutoff, now)
	if err != nil {
		return time.Time{}, err
	}
	if now.Sub(lastActivity) <= c.SilentAfter {
		return time.Time{}, nil
	}

	// The time in which outlog was stopped does not count as silence.
	downtime, err := readDowntime(ctx, q, lastActivity)
	if err != nil {
		return time.Time{}, err
	}
	if now.Sub(lastActivity)-downtime <= c.SilentAfter {
		return time.Time{}, nil
	}
	return lastActivity, nil
}

// readLastActivity returns the latest time at which the target is known to have had a new event.
// An event in flight counts only if it was parked no later than parkedBy, because the target's
// filter may still skip a more recent one.
func (c *ConsumerFacts) readLastActivity(
	ctx context.Context, q store.Querier, parkedBy, now time.Time,
) (time.Time, error) {
	lastArrival, err := delivery.LastArrival(ctx, q, c.Name, parkedBy)
	if err != nil {
		return time.Time{}, err
	}
	progress, err := parked.ReadProgress(ctx, q, c.Name)
	if err != nil {
		return time.Time{}, err
	}

	// A failed attempt counts too, because its event may have been discarded since. But while
	// events are failing, the last attempt may only have been the retry of an old event.
	lastAttempt := progress.Last.At
	if c.Failing != 0 {
		lastAttempt = progress.SucceededAt
	}
	lastEvent := slices.MaxFunc([]time.Time{lastArrival, lastAttempt, c.lastSuccessAt(now)}, time.Time.Compare)
	return delivery.LastTimerAfter(ctx, q, c.Name, lastEvent)
}

// silentReason describes a target that has had no new event for longer than SilentAfter.
func (c *ConsumerFacts) silentReason(now time.Time) Reason {
	detail := fmt.Sprintf("%s has had no new event since %s",
		human.Printable(c.Name), formatTime(c.Pending.SilentSince, now))
	advice := "check that the application still writes its events, " +
		"and compare the target's types and when with `outlog events`; " +
		"if " + human.Duration(c.SilentAfter) + " without an event is normal, raise the target's silent_after"
	return TargetSilent.Reason(ConsumerComponent(c.Name), detail, advice)
}
