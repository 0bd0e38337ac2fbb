package consumerstate

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"outlog/internal/base/typepattern"
	"outlog/store"
)

// PlanHandovers returns the handovers as they are once a deployment takes effect, and changes nothing. Each
// type that one target has lost and another one gains makes a handover.
func PlanHandovers(ctx context.Context, q store.Querier, d Deployment) (Handovers, error) {
	change, err := readTargetChange(ctx, q, d)
	if err != nil {
		return Handovers{}, err
	}
	return change.plan(), nil
}

// targetChange is the step from the recorded configuration to a new one.
type targetChange struct {
	recorded      Handovers
	before, after TargetTypes
	takers        TargetTypes // after, without the new targets that have a `from`
	held          TargetTypes // the types of which each target may have reminders
	at, head      int64
}

func readTargetChange(ctx context.Context, q store.Querier, d Deployment) (c targetChange, err error) {
	const selectHead = `SELECT max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0)) FROM outlog_meta`

	c = targetChange{after: d.Targets, takers: maps.Clone(d.Targets), at: d.At.UnixMicro()}
	if err := q.QueryRowContext(ctx, selectHead).Scan(&c.head); err != nil {
		return c, err
	}
	if c.recorded, err = ReadHandovers(ctx, q); err != nil {
		return c, err
	}
	if c.held, err = StoredTypes(ctx, q); err != nil {
		return c, err
	}

	// An unrecorded target counts with the types of its last run.
	c.before = maps.Clone(c.held)
	maps.Copy(c.before, c.recorded.types)

	for _, name := range d.WithOwnStart {
		if _, hasRun := c.held[name]; !hasRun {
			delete(c.takers, name)
		}
	}

	setAside, err := CountUnrouted(ctx, q)
	if err != nil {
		return c, err
	}
	for _, group := range setAside {
		c.held[group.Consumer] = append(c.held[group.Consumer], group.Type)
	}
	return c, nil
}

func (c targetChange) plan() Handovers {
	next := Handovers{types: TargetTypes{}, recordedAt: map[string]int64{}}
	for _, name := range union(sortedKeys(c.before), sortedKeys(c.after)) {
		next.types[name] = c.after[name]
		next.recordedAt[name] = cmp.Or(c.recorded.recordedAt[name], c.at)
	}

	// A handover ends for the types that its old target gets back. It is interrupted if its new target
	// loses the type before it has taken over.
	var interrupted []handover
	for _, h := range c.recorded.list {
		h.except = union(h.except, c.after[h.from])
		if !h.isDone && !c.takers.takes(h.to, h.pattern) {
			interrupted = append(interrupted, h)
		} else if !h.isEmpty() {
			next.list = append(next.list, h)
		}
	}
	standing := Handovers{list: slices.Clone(next.list)}

	// The type of an interrupted handover is offered again, so that the two changes count as one.
	losses := slices.Clone(interrupted)
	for _, name := range sortedKeys(c.before) {
		losses = append(losses, c.lossesOf(name, interrupted)...)
	}

	for _, loss := range slices.DeleteFunc(losses, handover.isEmpty) {
		for _, h := range c.offer(loss) {
			wasTakenOver := h.lost != lostInSameChange && standing.HasType(h.from, h.pattern)
			isSame := func(other handover) bool { return other.to == h.to && other.hasType(h.pattern) }
			if !wasTakenOver && len(next.from(h.from, isSame)) == 0 {
				next.list = append(next.list, h)
			}
		}
	}
	return next
}

// lossesOf returns the types that a target no longer takes, as handovers without a new target. Those that it
// loses in this change come first.
func (c targetChange) lossesOf(target string, interrupted []handover) (losses []handover) {
	earlier := handover{from: target, except: c.after[target], lost: lostEarlier, decidedAt: c.at, head: c.head}

	current := earlier
	current.lost = lostInSameChange
	if _, isRecorded := c.recorded.types[target]; !isRecorded {
		current.lost = lostUnrecorded
	}
	for _, h := range interrupted {
		if h.to == target { // It passes on the reminders that it should have had since then.
			current.decidedAt = min(current.decidedAt, h.decidedAt)
			current.head = min(current.head, h.head)
		}
	}

	for _, pattern := range c.before[target] {
		current.pattern = pattern
		losses = append(losses, current)
	}
	for _, pattern := range c.held[target] {
		earlier.pattern = pattern
		losses = append(losses, earlier)
	}
	return losses
}

// offer returns a handover to each target that gains some of the lost types.
func (c targetChange) offer(loss handover) (handovers []handover) {
	for _, taker := range sortedKeys(c.takers) {
		h := loss
		h.to = taker
		if taker != loss.to { // The target of an interrupted handover has not had its types yet.
			h.except = union(loss.except, c.before[taker])
		}

		for _, pattern := range c.takers[taker] {
			shared, overlaps := typepattern.Intersect(loss.pattern, pattern)
			h.pattern = shared
			if overlaps && !h.isEmpty() {
				handovers = append(handovers, h)
			}
		}
	}
	return handovers
}
