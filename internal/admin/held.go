package admin

import (
	"cmp"
	"context"

	"outlog/internal/engine/deploy"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A retry of many leaves out the held events that it would repeat, or run out of order.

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
