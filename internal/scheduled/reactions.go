package scheduled

import (
	"context"
	"errors"

	"outlog/internal/engine/delivery"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A failing run that the next one replaces never becomes dead. So its route's OnDead runs in the transaction of that
// replacement instead.

// reactions calls OnDead for the failing runs that one new run replaces.
type reactions struct {
	// isLeftOut has the runs whose OnDead has failed, or has crashed the process too often.
	isLeftOut map[runAt]bool
}

// runAt identifies a run at one consumer.
type runAt struct{ consumer, eventID string }

// updateWithReactions runs a transaction that calls reactions. If one of them fails, it runs it again without that one.
func (s *source) updateWithReactions(ctx context.Context, runners []runner, write func(*store.Tx, *reactions) error) error {
	r := &reactions{isLeftOut: map[runAt]bool{}}
	for run := range r.due(runners) {
		err := s.host.DB.Update(ctx, func(tx *store.Tx) (err error) {
			r.isLeftOut[run], err = parked.Queue{Consumer: run.consumer}.CountReaction(ctx, tx, run.eventID)
			return err
		})
		if err != nil {
			return err
		}
	}

	for {
		err := s.host.DB.Update(ctx, func(tx *store.Tx) error { return write(tx, r) })
		if _, hasReactionFailed := errors.AsType[*dispatch.ReactionError](err); !hasReactionFailed {
			return err
		}
	}
}

// due returns the runs that need a reaction, each with its consumer. A dead run has had it already.
func (r *reactions) due(runners []runner) map[runAt]Consumer {
	due := map[runAt]Consumer{}
	for _, c := range runners {
		for _, failed := range c.failedRuns {
			run := runAt{c.Name, failed.EventID}
			if c.React != nil && failed.State == delivery.RunFailing && !r.isLeftOut[run] {
				due[run] = c.Consumer
			}
		}
	}
	return due
}

// call calls the reactions that are due. After an error, tx must be rolled back.
func (r *reactions) call(ctx context.Context, tx *store.Tx, runners []runner) error {
	for run, c := range r.due(runners) {
		if err := c.React(ctx, tx, run.consumer, run.eventID); err != nil {
			r.isLeftOut[run] = true
			return err
		}
	}
	return nil
}
