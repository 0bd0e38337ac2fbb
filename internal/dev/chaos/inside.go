package chaos

import (
	"context"
	"time"

	"outlog/examples/orders"
	"outlog/node"
	"outlog/store"
)

// Faults that serve injects itself, because nothing outside the process can. Torture
// asks for one with the hidden flag --fault.
const (
	OpenSavepoints = "savepoints"
	JumpingClock   = "clock"
)

// Inject sets up a fault in a node that is not open yet.
func Inject(fault string, o *node.Options) {
	if fault == JumpingClock {
		o.Now = jumpingClock(time.Now())
	}
}

// jumpingClock returns a clock that is right for a second after start, a day ahead for
// two seconds, and from then on a day slow.
func jumpingClock(start time.Time) func() time.Time {
	return func() time.Time {
		now := time.Now()
		switch up := now.Sub(start); {
		case up < time.Second:
			return now
		case up < 3*time.Second:
			return now.Add(clockJump)
		default:
			return now.Add(-clockJump)
		}
	}
}

const clockJump = 24 * time.Hour

// Wrap returns n as the order service uses it under a fault.
func Wrap(fault string, n orders.Outlog) orders.Outlog {
	if fault == OpenSavepoints {
		return savepoints{n}
	}
	return n
}

// savepoints leaves a savepoint open in each callback. Each also rolls back to the one
// that the callback before it left, which would undo that callback's order.
type savepoints struct{ orders.Outlog }

func (s savepoints) Update(ctx context.Context, fn func(tx *store.Tx) error) error {
	return s.Outlog.Update(ctx, func(tx *store.Tx) error {
		_, _ = tx.ExecContext(ctx, `ROLLBACK TO left_open`) // fails: there must be none
		if _, err := tx.ExecContext(ctx, `SAVEPOINT left_open`); err != nil {
			return err
		}
		return fn(tx)
	})
}
