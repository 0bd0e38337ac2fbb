package consumer

import (
	"context"
	"iter"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// A Do handler may send the next events of its aggregate together with its own. They stay
// blocked behind the running event meanwhile, so nothing else can start them, and a crash or a
// failure leaves them as they were. The transaction of the success finishes them.

// Follower is a later event of the same aggregate that a call has finished too.
//
// For package internal/deliver of this module.
type Follower struct {
	ID        string
	Position  int64
	CreatedAt time.Time
	Skipped   bool // as in Response
}

// Following yields up to limit events that wait only for the event of a Do handler, in order.
// ctx is the handler's. It stops before an event that has failed before, is not due, or is not
// for the same route, and at an error of the database: those get calls of their own.
//
// For package internal/deliver of this module.
func Following(ctx context.Context, limit int) iter.Seq[Event[[]byte]] {
	return func(yield func(Event[[]byte]) bool) {
		call, ok := ctx.Value(callKey{}).(*effect)
		if !ok || limit <= 0 {
			return
		}
		c := call.of
		line, _ := c.queue.Following(ctx, c.db.Reader(), call.Aggregate(), call.Position, limit)
		if len(line) == 0 || c.db.Durable(line[len(line)-1].Position) != nil { // a power cut must not take back what was sent
			return
		}
		for i := range line {
			it := c.item(&line[i])
			if it.missing || !it.failedAt.IsZero() || it.route != call.route || c.load(ctx, c.db.Reader(), it) != nil || it.Wait(c.db.Now()) > 0 {
				return
			}
			if e, err := decode[[]byte](it.Record, 1); err != nil || !yield(*e) {
				return
			}
		}
	}
}

// noteFollowers records the followers of a successful call, with its response.
func (x *effects) noteFollowers(e *effect, r parked.Response) {
	for _, f := range e.followers {
		if !f.Skipped {
			r.EventID, r.Position, r.Attempt = f.ID, f.Position, 1
			x.c.succeeded(1, e.since, r, true)
		}
	}
}

// finishFollowers replaces the blocked rows of an effect's followers by inbox rows.
func (x *effects) finishFollowers(ctx context.Context, tx *store.Tx, e *effect) error {
	for _, f := range e.followers {
		r := outbox.Record{EventID: f.ID, AggregateType: e.AggregateType, AggregateID: e.AggregateID}
		found, err := x.c.queue.DoneBlocked(ctx, tx, &r)
		if found { // else an operator has discarded it meanwhile
			_, err = tx.ExecContext(ctx, insertInbox, x.c.opts.Name, f.ID, f.Position, appliedAt(tx, f.Skipped))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
