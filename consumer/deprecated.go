package consumer

import (
	"context"
	"iter"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// ReleaseNext lets the next waiting event of an aggregate run, unless an earlier event
// still blocks it. It returns the id of the released event, or "" if there is none.
//
// Deprecated: outlog does it when a person redrives or discards a dead letter.
func ReleaseNext(ctx context.Context, tx outbox.Execer, consumer string, a outbox.Aggregate, now time.Time) (eventID string, err error) {
	q := parked.Queue{Consumer: consumer}
	if _, err := store.Found(tx.QueryRowContext(ctx, `SELECT on_dead = 'skip' FROM outlog_consumers WHERE name = ?`, consumer), &q.SkipDead); err != nil {
		return "", err
	}
	return q.NextIn(ctx, tx, a, now)
}

// Follower identifies an extra event that a Do handler processed along with the event
// that it was called for. The handler gets such events from Following.
//
// Deprecated: see Following.
type Follower struct {
	ID        string
	Position  int64
	CreatedAt time.Time
	Skipped   bool // see Response.Skipped
}

// Following lets a Do handler process several events of an aggregate in one call. It
// yields the next events of the current event's aggregate, in order. It yields at most
// limit events, and only those that are already in memory. ctx must be the handler's
// context.
//
// The handler lists the events that it has finished in Response.Followers. Each remaining
// event gets its own call later.
//
// Deprecated: it was meant for outlog's own targets, whose batches no longer need it.
func Following(ctx context.Context, limit int) iter.Seq[Event[[]byte]] {
	return func(yield func(Event[[]byte]) bool) {
		call, ok := ctx.Value(callKey{}).(*doCall)
		for i := 0; ok && i < limit; i++ {
			if i == len(call.followers) {
				var e Event[[]byte]
				if e, ok = call.follower(); !ok {
					return
				}
				call.followers = append(call.followers, e)
			}
			ok = yield(call.followers[i])
		}
	}
}
