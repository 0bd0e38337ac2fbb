package consumer

import (
	"context"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// ReleaseNext makes the first parked event of an aggregate due at once, if it is blocked
// and nothing else blocks it. It returns the event's id, "" if there is none.
//
// Deprecated: outlog does it when a person redrives or discards a dead letter.
func ReleaseNext(ctx context.Context, tx outbox.Execer, consumer string, a outbox.Aggregate, now time.Time) (eventID string, err error) {
	q := parked.Queue{Consumer: consumer}
	if _, err := store.Found(tx.QueryRowContext(ctx, `SELECT on_dead = 'skip' FROM outlog_consumers WHERE name = ?`, consumer), &q.SkipDead); err != nil {
		return "", err
	}
	return q.NextIn(ctx, tx, a, now)
}
