package deliver

import (
	"context"
	"maps"
	"slices"

	"outlog/consumer"
	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// Which reminders a target gains depends on the other targets of its configuration. This file describes that
// configuration for consumerstate.FindGain.

// TypesOf returns the type patterns of targets, by name.
func TypesOf(specs []Spec) consumerstate.TargetTypes {
	types := consumerstate.TargetTypes{}
	for _, spec := range specs {
		types[spec.Name] = spec.Types
	}
	return types
}

// newDeployment describes a configuration that takes effect now.
func newDeployment(ctx context.Context, db *store.DB, specs []Spec) (consumerstate.Deployment, error) {
	stored, err := consumerstate.Names(ctx, private.Reader(db))
	return consumerstate.Deployment{Targets: TypesOf(specs), At: db.Now(), IsFirstTarget: len(stored) == 0}, err
}

// Types returns the type patterns of the configured targets. The caller must not modify them.
func (s *Set) Types() consumerstate.TargetTypes { return s.currentDeployment().Targets }

func (s *Set) currentDeployment() consumerstate.Deployment {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.deployment
}

// Deployment describes the current configuration to the target's consumer. That may still be storing an
// earlier one, so it passes its own types.
func (t *targetRunner) Deployment(types []string) consumerstate.Deployment {
	deployment := t.set.currentDeployment()
	deployment.Targets = maps.Clone(deployment.Targets)
	deployment.Targets[t.env.Name] = types

	t.mu.Lock()
	defer t.mu.Unlock()
	deployment.HasDefaultStart = t.client.spec.hasDefaultStart()
	return deployment
}

// PreviewGain returns the reminders that the target would gain if the configuration specs took effect now.
func (s Spec) PreviewGain(ctx context.Context, db *store.DB, specs []Spec) (*consumerstate.Gain, error) {
	reader := private.Reader(db)
	stored, err := consumerstate.Names(ctx, reader)
	if err != nil {
		return nil, err
	}
	start, err := s.chooseStart(ctx, db)
	if err != nil {
		return nil, err
	}
	isNew := !slices.Contains(stored, s.Name)
	if isNew && (!s.hasDefaultStart() || start == consumer.Beginning) {
		return &consumerstate.Gain{}, nil
	}

	deployment, err := newDeployment(ctx, db, specs)
	if err != nil {
		return nil, err
	}
	return consumerstate.FindGain(ctx, reader, s.Name, deployment, nil /* inFlight */)
}
