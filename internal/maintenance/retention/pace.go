package retention

import (
	"context"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

// The pause after a transaction is so many times as long as the transaction.
const (
	usualRest   = 19
	hurriedRest = 1
)

// pace leaves the database to other writers for most of the time. If that is too slow for the log's
// growth, it leaves them half of the time.
type pace struct {
	long int // rounds in a row that have outlasted the pause between rounds
	// database is set for a command, which pauses only while a service owns that file.
	database string
}

// noteRound records how long a round took. One long round may be a backlog. Two show that pruning is
// barely as fast as the log grows, or slower.
func (p *pace) noteRound(took, between time.Duration) {
	p.long++
	if took <= between {
		p.long = 0
	}
}

// hurry shortens the pauses until a round has ended in time.
func (p *pace) hurry() { p.long = max(p.long, 2) }

// pause waits after a transaction that took so long.
func (p *pace) pause(ctx context.Context, took time.Duration) error {
	if p.database != "" && !platform.MayBeOwned(p.database) {
		return ctx.Err()
	}

	rest := usualRest * took
	if p.long >= 2 {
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
