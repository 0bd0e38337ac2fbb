package retention

import (
	"context"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

// The pause after a transaction is its duration multiplied by one of these factors.
const (
	normalPauseFactor  = 19
	catchUpPauseFactor = 1
)

// slowRoundsUntilCatchUp is the number of slow rounds in a row after which the pauses are
// shortened. One slow round may be a backlog. Two show that pruning barely keeps up with the log,
// if at all.
const slowRoundsUntilCatchUp = 2

// pruneThrottle pauses between transactions, so that pruning uses only 5 % of the writer's time. If
// that is too slow for the log's growth, it allows 50 %.
type pruneThrottle struct {
	// slowRounds counts the rounds in a row that took longer than the interval between rounds.
	slowRounds int

	// commandDBPath is set if a command prunes, and not the service. A command pauses only while a
	// service owns that database.
	commandDBPath string
}

// recordRound counts a round as slow if it took longer than the interval between rounds.
func (t *pruneThrottle) recordRound(duration, interval time.Duration) {
	if duration > interval {
		t.slowRounds++
	} else {
		t.slowRounds = 0
	}
}

// shortenPauses shortens the pauses until a round ends within its interval.
func (t *pruneThrottle) shortenPauses() { t.slowRounds = max(t.slowRounds, slowRoundsUntilCatchUp) }

// isOnlyWriter reports whether a command prunes while no service runs.
func (t *pruneThrottle) isOnlyWriter() bool {
	return t.commandDBPath != "" && !platform.MayBeOwned(t.commandDBPath)
}

// pause leaves the database to other writers after a transaction of the given duration. It sleeps
// for a multiple of that duration, up to a second. A command does not pause if no service runs.
func (t *pruneThrottle) pause(ctx context.Context, duration time.Duration) error {
	if t.isOnlyWriter() {
		return ctx.Err()
	}

	delay := normalPauseFactor * duration
	if t.slowRounds >= slowRoundsUntilCatchUp {
		delay = catchUpPauseFactor * duration
	}
	retry.Sleep(ctx, min(delay, time.Second))
	return ctx.Err()
}

// repeat calls fn until there is no more to do, and pauses in between.
func (t *pruneThrottle) repeat(ctx context.Context, fn func() (more bool, err error)) error {
	for {
		start := time.Now()
		more, err := fn()
		if err != nil {
			return err
		}
		if !more {
			return nil
		}

		if err := t.pause(ctx, time.Since(start)); err != nil {
			return err
		}
	}
}
