package retention

import (
	"context"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

// The pause after a transaction is its duration multiplied by one of these factors.
const (
	usualRest   = 19
	hurriedRest = 1
)

// slowRoundsUntilCatchUp is the number of slow rounds in a row after which the pauses are shortened.
// One slow round may be a backlog. Two show that pruning barely keeps up with the log, if at all.
const slowRoundsUntilCatchUp = 2

// pruneThrottle pauses between transactions, so that pruning uses only 5 % of the writer's time. If
// that is too slow for the log's growth, it allows 50 %.
type pace struct {
	// slowRounds counts the rounds in a row that took longer than the interval between rounds.
	long int

	// commandDBPath is set if a command prunes, and not the service. A command pauses only while a
	// service owns that database.
	database string
}

// recordRound counts a round as slow if it took longer than the interval between rounds.
func (p *pace) noteRound(took, between time.Duration) {
	if took > between {
		p.long++
	} else {
		p.long = 0
	}
}

// catchUp shortens the pauses until a round ends within its interval.
func (p *pace) hurry() { p.long = max(p.long, slowRoundsUntilCatchUp) }

// pause sleeps after a transaction of the given duration, for at most a second.
func (p *pace) pause(ctx context.Context, took time.Duration) error {
	isOnlyWriter := p.database != "" && !platform.MayBeOwned(p.database)
	if isOnlyWriter {
		return ctx.Err()
	}

	rest := usualRest * took
	if p.long >= slowRoundsUntilCatchUp {
		rest = hurriedRest * took
	}
	retry.Sleep(ctx, min(rest, time.Second))
	return ctx.Err()
}

// repeat calls fn until there is no more to do, and pauses in between.
func (p *pace) repeat(ctx context.Context, fn func() (more bool, err error)) error {
	for {
		start := time.Now()
		more, err := fn()
		if err != nil {
			return err
		}
		if !more {
			return nil
		}

		if err := p.pause(ctx, time.Since(start)); err != nil {
			return err
		}
	}
}
