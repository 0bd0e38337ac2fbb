package admin

import (
	"cmp"
	"context"
	"fmt"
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

// retryOrder says how the held events that a retry has selected stand to newer events of their aggregates.
type retryOrder struct {
	sent    []selectedDelivery
	late    []selectedDelivery // those of sent that arrive after a newer event
	leftOut []selectedDelivery // overtaken, and not named by the operator

	// These are overtaken, but not yet stored as such.
	overtakings deploy.Overtakings
	unstored    []selectedDelivery
}

// checkOrder divides the deliveries that a retry has selected.
func (s Selector) checkOrder(ctx context.Context, db *store.Engine, selected []selectedDelivery) (order retryOrder, err error) {
	if order.overtakings, err = s.findOvertakings(ctx, db); err != nil {
		return order, err
	}
	isNamed := s.EventID != "" || s.Fingerprint != ""
	if s.EventID != "" {
		dispatch.Flush(ctx, db) // The latest successes may be only in memory.
	}

	var cause parked.HoldCause
	for i, e := range selected {
		if isNamed && (i == 0 || s.EventID != "") { // The events of a group have the same cause.
			if cause, err = (parked.Queue{Consumer: e.consumer}).HoldCauseOf(ctx, db.Reader(), e.eventID); err != nil {
				return order, err
			}
		}

		isOvertaken := order.overtakings.Has(e.consumer, e.position)
		if cause == parked.FinishedElsewhere || (cause == parked.RouteAbsent && s.EventID != "") {
			if isOvertaken, err = isOvertakenNow(ctx, db, e); err != nil {
				return order, err
			}
			if isOvertaken {
				order.unstored = append(order.unstored, e)
			}
		}

		if isOvertaken && s.EventID == "" && !s.Previewed.hasAsLate(e) {
			order.leftOut = append(order.leftOut, e)
			continue
		}
		order.sent = append(order.sent, e)
		if isOvertaken || cause == parked.Overtaken {
			order.late = append(order.late, e)
		}
	}
	return order, nil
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

func isOvertakenNow(ctx context.Context, db *store.Engine, e selectedDelivery) (bool, error) {
	event, err := outbox.AtFrom(ctx, db.Reader(), e.position)
	if err != nil {
		return false, err
	}

	newest, err := consumerstate.NewestFinishedAfter(ctx, db.Reader(), e.consumer, event.Aggregate(), e.position)
	return newest > 0, err
}

// offersLate reports whether a retry would leave out a whole group, so that its preview offers to send that late.
func (s Selector) offersLate(order retryOrder) bool {
	return s.ConfirmsLate && s.Fingerprint != "" && len(order.sent) == 0 && len(order.leftOut) > 0
}

// checkConfirmed returns ErrArrivesLate unless the operator has seen which events arrive late.
func (s Selector) checkConfirmed(order retryOrder) error {
	isUnannounced := func(e selectedDelivery) bool { return !s.Previewed.hasAsLate(e) }
	if s.offersLate(order) || (s.ConfirmsLate && slices.ContainsFunc(order.late, isUnannounced)) {
		return ErrArrivesLate
	}
	return nil
}

// CheckInOrder returns the ErrArrivesLate that Retry would return.
func (s Selector) CheckInOrder(ctx context.Context, db *store.Engine) error {
	s = s.forRetry()
	found, err := s.read(ctx, db)
	if err != nil {
		return err
	}
	order, err := s.checkOrder(ctx, db, found.events)
	if err != nil {
		return err
	}
	return s.checkConfirmed(order)
}

// store records the overtaken events as such. A retry of those skips the check of their order.
func (o retryOrder) store(ctx context.Context, db *store.Engine) error {
	const eventsPerTransaction = 500

	if err := o.overtakings.Hold(ctx, db); err != nil {
		return err
	}
	for batch := range slices.Chunk(o.unstored, eventsPerTransaction) {
		err := db.Update(ctx, func(tx *store.Tx) error {
			for _, e := range batch {
				if err := holdAsOvertaken(ctx, tx, e); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func holdAsOvertaken(ctx context.Context, tx *store.Tx, e selectedDelivery) error {
	event, err := outbox.AtFrom(ctx, tx, e.position)
	if err != nil {
		return err
	}
	return parked.Queue{Consumer: e.consumer}.ChangeHeld(ctx, tx, parked.HoldForOvertaken(event.Type), []int64{e.position})
}

// describeLate returns the sentence for the events that arrive late, or none.
func describeLate(late []selectedDelivery) []string {
	if len(late) == 0 {
		return nil
	}
	return []string{human.Count(int64(len(late)),
		"event arrives late, after a newer event of its aggregate, and may undo that",
		"events arrive late, after newer events of their aggregates, and may undo those")}
}

// describeLeftOutOf says which held events a retry has left out. For a group, it counts only those of that group.
func (s Selector) describeLeftOutOf(ctx context.Context, db *store.Engine, order retryOrder) []string {
	if s.Fingerprint == "" {
		texts, _ := s.describeRisky(ctx, db) // The retry has succeeded, and health says the same.
		return texts
	}
	if len(order.leftOut) == 0 {
		return nil
	}

	first := order.leftOut[0]
	event, err := outbox.AtFrom(ctx, db.Reader(), first.position)
	if err != nil {
		return nil
	}
	return []string{fmt.Sprintf("left out: %s of type %s, because newer events of their aggregates were handled first; "+
		"`outlog retry --target %s --fingerprint %s` sends all overtaken events of that type late",
		human.Count(int64(len(order.leftOut)), "event", "events"), human.Printable(event.Type),
		human.ShellQuote(first.consumer), parked.HoldForOvertaken(event.Type).Fingerprint)}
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
