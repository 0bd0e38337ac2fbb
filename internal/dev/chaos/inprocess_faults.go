package chaos

import (
	"context"
	"time"

	"outlog/examples/orders"
	"outlog/node"
	"outlog/store"
)

// `outlog serve` injects these faults itself, because they cannot be caused from outside the
// process. Torture selects one with the hidden flag --fault.
const (
	OpenSavepoints = "savepoints"
	JumpingClock   = "clock"
)

// Inject changes a node's options to cause the given fault.
func Inject(fault string, opts *node.Options) {
	if fault == JumpingClock {
		opts.Now = jumpingClock(time.Now())
	}
}

// jumpingClock returns a clock that is correct for one second after start, a day ahead for the
// next two seconds, and a day behind from then on.
func jumpingClock(start time.Time) func() time.Time {
	return func() time.Time {
		now := time.Now()
		switch uptime := now.Sub(start); {
		case uptime < time.Second:
			return now
		case uptime < 3*time.Second:
			return now.Add(clockJump)
		default:
			return now.Add(-clockJump)
		}
	}
}

const clockJump = 24 * time.Hour

// Wrap returns n, wrapped if necessary so that the order service's calls cause the given fault.
func Wrap(fault string, n orders.Outlog) orders.Outlog {
	if fault == OpenSavepoints {
		return savepointLeaker{n}
	}
	return n
}

// savepointLeaker leaves a savepoint open in each callback, and tries to roll back to the
// previous callback's savepoint. If the store allowed that, it would undo the previous
// callback's order.
type savepointLeaker struct{ orders.Outlog }

func (s savepointLeaker) Update(ctx context.Context, fn func(tx *store.Tx) error) error {
	return s.Outlog.Update(ctx, func(tx *store.Tx) error {
		_, _ = tx.ExecContext(ctx, `ROLLBACK TO left_open`) // This is expected to fail.
		if _, err := tx.ExecContext(ctx, `SAVEPOINT left_open`); err != nil {
			return err
		}
		return fn(tx)
	})
}
