package scheduled

import (
	"context"
	"slices"
	"time"

	"outlog/schedule"
	"outlog/store"
)

// This file has the rules for a run that is late: it runs at once, unless it has expired.

// MissedTime returns the latest time that a schedule has missed, if that runs at once. Check must have passed.
func MissedTime(ctx context.Context, q store.Querier, opts schedule.Options, now time.Time) (at time.Time, runsAtOnce bool, err error) {
	stored, err := readState(ctx, q, opts.Name)
	if err != nil {
		return at, false, err
	}
	if !stored.hasDefinition(opts) {
		return at, false, nil
	}

	next, _ := parseTimes(opts.Cron, zoneOf(opts))
	at, hasPassed := next.latest(stored.nextAt, now)
	hasRun := slices.Contains(stored.recentTimes, at.Unix())
	return at, hasPassed && !hasRun && !isPastExpiry(opts, at, now), nil
}

func isPastExpiry(opts schedule.Options, at, now time.Time) bool {
	return opts.Expires > 0 && now.After(at.Add(opts.Expires))
}

// logMissedTimes explains the runs that a start or a reload makes due at once.
func (s *Set) logMissedTimes(ctx context.Context) {
	for _, src := range s.sources() {
		at, runsAtOnce, _ := MissedTime(ctx, s.host.DB.Reader(), src.opts, s.host.DB.Now()) // The step reports an error.
		if runsAtOnce {
			s.host.Logger.Info("the schedule has missed a time, so it runs at once",
				"schedule", src.opts.Name, "missed", at.Format(TimeLayout))
		}
	}
}
