package admin

import (
	"cmp"
	"context"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/deploy"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// A retry of many leaves out the held events that it would repeat, or run out of order. A retry that names an
// overtaken event sends it, and says that it arrives late.

// selectsManyDead reports whether a retry may reach dead events that the operator has not named.
func (s Selector) selectsManyDead() bool {
	return s.EventID == "" && cmp.Or(s.States, Dead).hasAny(Dead)
}

// findOvertakings returns the held events that a retry must leave out, because newer ones have run since their release.
func (s Selector) findOvertakings(ctx context.Context, db *store.Engine) (deploy.Overtakings, error) {
	if !s.selectsManyDead() {
		return deploy.Overtakings{}, nil
	}
	if s.Aggregate != nil { // This spares a pass over all dead events.
		hasMissed, err := parked.HasMissed(ctx, db.Reader(), s.Aggregate.Type, s.Aggregate.ID)
		if !hasMissed {
			return deploy.Overtakings{}, err
		}
	}

	dispatch.Flush(ctx, db) // The latest successes may be only in memory.
	return deploy.FindOvertakings(ctx, db.Reader(), s.Consumer)
}

func withoutOvertaken(selected []selectedDelivery, overtakings deploy.Overtakings) []selectedDelivery {
	return slices.DeleteFunc(selected, func(e selectedDelivery) bool { return overtakings.Has(e.consumer, e.position) })
}

// findLate returns those of the selected deliveries that are overtaken, and that the operator has named anyway.
func (s Selector) findLate(ctx context.Context, db *store.Engine, selected []selectedDelivery) (late []selectedDelivery, err error) {
	if s.EventID == "" && s.Fingerprint == "" {
		return nil, nil
	}

	for _, e := range selected {
		cause, err := parked.Queue{Consumer: e.consumer}.HoldCauseOf(ctx, db.Reader(), e.eventID)
		if err != nil {
			return nil, err
		}
		if s.EventID == "" && cause != parked.Overtaken {
			return late, nil // The events of a group have the same cause.
		}

		isLate := cause == parked.Overtaken
		if cause == parked.RouteAbsent || cause == parked.FinishedElsewhere {
			if isLate, err = isOvertakenNow(ctx, db, e); err != nil {
				return nil, err
			}
		}
		if isLate {
			late = append(late, e)
		}
	}
	return late, nil
}

func isOvertakenNow(ctx context.Context, db *store.Engine, e selectedDelivery) (bool, error) {
	event, err := outbox.AtFrom(ctx, db.Reader(), e.position)
	if err != nil {
		return false, err
	}

	dispatch.Flush(ctx, db) // The latest successes may be only in memory.
	newest, err := consumerstate.NewestFinishedAfter(ctx, db.Reader(), e.consumer, event.Aggregate(), e.position)
	return newest > 0, err
}

// holdAsOvertaken stores the late deliveries of one event as overtaken, so that their retry skips the check of their order.
func holdAsOvertaken(ctx context.Context, db *store.Engine, late []selectedDelivery) error {
	for _, e := range late {
		event, err := outbox.AtFrom(ctx, db.Reader(), e.position)
		if err != nil {
			return err
		}

		err = db.Update(ctx, func(tx *store.Tx) error {
			return parked.Queue{Consumer: e.consumer}.ChangeHeld(ctx, tx, parked.HoldForOvertaken(event.Type), []int64{e.position})
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// describeLate returns the sentence for the result of findLate, or none.
func describeLate(late []selectedDelivery) []string {
	if len(late) == 0 {
		return nil
	}
	return []string{human.Count(int64(len(late)),
		"event arrives late, after a newer event of its aggregate, and may undo that",
		"events arrive late, after newer events of their aggregates, and may undo those")}
}

// describeRisky says which held events a retry leaves out, and why.
func (s Selector) describeRisky(ctx context.Context, db *store.Engine) (texts []string, err error) {
	if !s.selectsManyDead() || s.Aggregate != nil {
		return nil, nil
	}
	effects, err := deploy.Outstanding(ctx, db.Reader())
	if err != nil {
		return nil, err
	}

	for _, e := range effects {
		isRisky := e.Kind == deploy.Overtaken || e.Kind == deploy.Repeated
		matchesConsumer := s.Consumer == "" || s.Consumer == e.Consumer
		matchesFingerprint := s.Fingerprint == "" || e.WasHeldAs(s.Fingerprint)
		if isRisky && matchesConsumer && matchesFingerprint {
			texts = append(texts, "left out: "+e.String())
		}
	}
	return texts, nil
}
