package consumerstate

import (
	"context"
	"maps"
	"slices"
	"time"

	"outlog/internal/base/typepattern"
	"outlog/store"
)

// Deployment describes the configuration with which the targets start or are reloaded.
type Deployment struct {
	Targets      TargetTypes
	WithOwnStart []string  // the targets that have a `from`
	At           time.Time // when it took effect
}

// handover is the stored fact that one target takes over the reminders of a type that another has lost. It
// follows from comparing two configurations, and never from deliveries. It names a pattern of types instead of
// events, because a removed target keeps collecting reminders.
type handover struct {
	from, to string
	pattern  string
	except   []string // patterns that `to` had already, or that `from` has kept or got back
	lost     lossTime

	decidedAt int64 // Unix microseconds
	head      int64 // the log's last position at that time; see also markDone

	isDone bool    // whether `to` has stored the reminders
	kept   []int64 // positions that `from` was still sending then, or had as dead letters
}

// lossTime says when the old target of a handover lost the type. The values are stored.
type lossTime string

const (
	lostInSameChange lossTime = "same change"
	lostEarlier      lossTime = "earlier"
	lostUnrecorded   lossTime = "unrecorded" // The last run was of a version that stores no configuration.
)

func (h handover) passesOverdue() bool { return h.lost != lostEarlier }

// hasType reports whether the handover covers a type, or a whole pattern.
func (h handover) hasType(eventType string) bool {
	return typepattern.Match(h.pattern, eventType) && !matchesAny(h.except, eventType)
}

// isEmpty reports whether the exceptions leave no type.
func (h handover) isEmpty() bool { return !h.hasType(h.pattern) }

// precedes reports whether an event became due or was stored only after the handover was decided.
func (h handover) precedes(event reminder) bool {
	return event.dueAt >= h.decidedAt || event.position > h.head
}

func (h handover) includes(event reminder) bool {
	if !h.hasType(event.eventType) || slices.Contains(h.kept, event.position) {
		return false
	}
	return h.passesOverdue() || h.precedes(event)
}

// followedBy returns the part of a handover that its new target has passed on with next.
func (h handover) followedBy(next handover) (joined handover, ok bool) {
	joined = h
	joined.to = next.to
	joined.except = union(h.except, next.except)
	joined.pattern, ok = typepattern.Intersect(h.pattern, next.pattern)
	return joined, ok && joined.to != joined.from && !joined.isEmpty()
}

// Handovers is the last configuration of a log's targets, with the handovers that have led to it.
type Handovers struct {
	types      TargetTypes      // empty for a removed target, and absent for an unrecorded one
	recordedAt map[string]int64 // when each target was first recorded, in Unix microseconds
	list       []handover
}

// from returns the handovers of an old target that meet a condition.
func (all Handovers) from(target string, condition func(handover) bool) (found []handover) {
	for _, h := range all.list {
		if h.from == target && condition(h) {
			found = append(found, h)
		}
	}
	return found
}

// bypass takes out a target that is removed for good. What it has taken over continues to its successors, or
// else counts as not taken over.
func (all *Handovers) bypass(target string) {
	var list []handover
	for _, h := range all.list {
		switch {
		case h.to == target && h.isDone:
			for _, next := range all.from(target, func(next handover) bool { return next.isDone }) {
				if joined, ok := h.followedBy(next); ok {
					list = append(list, joined)
				}
			}
		case h.from != target:
			list = append(list, h)
		}
	}
	all.list = list
}

// HasType reports whether another target takes over a target's reminders of one type.
func (all Handovers) HasType(target, eventType string) bool {
	return len(all.from(target, func(h handover) bool { return h.hasType(eventType) })) > 0
}

// HasLeft reports whether a target was taken out of the configuration.
func (all Handovers) HasLeft(target string) bool {
	types, isRecorded := all.types[target]
	return isRecorded && len(types) == 0
}

// Unfinished returns the targets that have yet to store the reminders which they take over from a target.
func (all Handovers) Unfinished(target string) (takers []string) {
	for _, h := range all.from(target, func(h handover) bool { return !h.isDone }) {
		takers = addSorted(takers, h.to)
	}
	return takers
}

// isRollbackCopy reports whether a target has finished handing an event over.
func (all Handovers) isRollbackCopy(target string, event reminder) bool {
	return len(all.from(target, func(h handover) bool { return h.isDone && h.includes(event) })) > 0
}

// RollbackCopies returns those of some targets that have handed over the event at a position.
func RollbackCopies(ctx context.Context, q store.Querier, targets []string, position int64) ([]string, error) {
	all, err := ReadHandovers(ctx, q)
	if err != nil {
		return nil, err
	}
	events, err := store.All(ctx, q, scanReminder, `SELECT `+reminderColumns+` FROM outbox o WHERE position = ?`, position)
	if err != nil {
		return nil, err
	}
	if len(events) == 0 {
		return nil, nil
	}

	return slices.DeleteFunc(slices.Clone(targets), func(name string) bool { return !all.isRollbackCopy(name, events[0]) }), nil
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
