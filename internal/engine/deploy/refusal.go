package deploy

import (
	"context"
	"database/sql"
	"fmt"

	"outlog/internal/base/human"
	"outlog/store"
)

// MaxUntaken is how many events a release holds for a target because no consumer has taken them. Each is a dead
// letter, so a common type would fill the disk. No other effect has a limit.
const MaxUntaken = 100_000

// Cause says why a release is refused.
type Cause int

// The causes.
const (
	SharedRoute   Cause = iota + 1 // Two consumers with the same work have a route.
	PassedEvents                   // The policy Refuse applies to some events.
	PrunedEvents                   // Wanted.NeedsHistory applies to pruned events.
	TooManyEvents                  // It would hold more than MaxUntaken.
)

// Refusal is the error of a release that must not be stored.
type Refusal struct {
	Cause    Cause
	Consumer string
	Type     string // for PassedEvents and PrunedEvents
	First    int64  // the first passed event, or the first position that is not pruned

	text string
}

func (r *Refusal) Error() string { return r.text }

// checkNoneRefused returns the refusal for the first type whose earlier events the consumer's policy refuses.
func (a *account) checkNoneRefused() error {
	for _, g := range a.groups.list {
		if g.kind == refused {
			effect := g.effectAt(a)
			return &Refusal{Cause: PassedEvents, Consumer: effect.Consumer, Type: effect.Type, First: effect.First, text: effect.String()}
		}
	}
	return nil
}

// checkHistory refuses a new consumer that needs pruned events. It does not need those of the routes that it takes over.
func (c *Change) checkHistory(ctx context.Context, q Reader, a *account) error {
	const query = `SELECT type, aggregate_type FROM outlog_pruned_types ORDER BY 1, 2`

	if !a.isNew || a.wanted.NeedsHistory == nil {
		return nil
	}
	scanKind := func(rows *sql.Rows, k *eventKind) error { return rows.Scan(&k.eventType, &k.aggregateType) }
	pruned, err := store.All(ctx, q, scanKind, query)
	if err != nil {
		return err
	}

	for _, kind := range pruned {
		if a.wanted.NeedsHistory(kind.eventType, kind.aggregateType) && len(familyOf(a, kind, c.accounts).kin) == 0 {
			text := "retention has deleted events of type " + human.Printable(kind.eventType)
			return &Refusal{Cause: PrunedEvents, Consumer: a.Name, Type: kind.eventType, First: a.Start + 1, text: text}
		}
	}
	return nil
}

// limitUntaken proposes to hold the events that no consumer has taken. If they are too many, it refuses the release,
// or leaves them out for a target that asks for new events only.
func (s *search) limitUntaken() error {
	count := s.candidates.positions(untaken).count
	if count > MaxUntaken && !s.wanted.IsStartNow {
		text := fmt.Sprintf("%s would hold %d earlier events of its new types as dead letters, and the limit is %d; "+
			"to leave them out, give it `from: now` (in Go, Start: consumer.Now); "+
			"to send them, give the types a new target with `from: beginning`", human.Printable(s.newName()), count, MaxUntaken)
		return &Refusal{Cause: TooManyEvents, Consumer: s.newName(), text: text}
	}

	var remaining groups
	for _, g := range s.candidates.list {
		key, destination := g.groupKey, &remaining
		if key.kind == untaken && count > MaxUntaken {
			key.kind, destination = LeftOut, &s.groups
		} else if key.kind == untaken {
			key.kind = Missed
		}
		for position := range g.positions.all() {
			destination.add(key, position)
		}
	}
	s.candidates = remaining
	return nil
}
