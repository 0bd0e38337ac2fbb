package deploy

import (
	"context"
	"slices"

	"outlog/store"
)

// family is a consumer together with its kin, for one kind of event. consumerstate.ResultSQL has its rule for a
// single event.
type family struct {
	party
	kin []party // They have the same origin, and so count as this consumer.

	// holder is the one that has had the route last. Only it can have begun a replay of what the others have finished.
	// It is nil if the release only now declares that the consumer, which has the route already, continues their work.
	holder *party
}

// familyOf returns a consumer's family, among all accounts.
func familyOf(a *account, kind eventKind, accounts []*account) family {
	f := family{party: a.partyFor(kind)}
	for _, other := range accounts {
		if p := other.partyFor(kind); other != a && len(p.spans) > 0 && other.originOf(kind) == a.originOf(kind) {
			f.kin = append(f.kin, p)
		}
	}

	f.isReplaced = slices.ContainsFunc(f.kin, f.isFollowedBy)
	holder := f.party
	for i, p := range f.kin {
		f.kin[i].isReplaced = p.isFollowedBy(f.party) || slices.ContainsFunc(f.kin, p.isFollowedBy)
		if len(holder.spans) == 0 || holder.isFollowedBy(p) {
			holder = f.kin[i]
		}
	}

	isDeclaredLate := holder.account == a && kind.matchesAny(a.declared)
	if !isDeclaredLate {
		f.holder = &holder
	}
	return f
}

// finisherOf returns the consumer, or else one of its kin, that has finished an event. It returns nil if the event is
// unfinished, or is owed again.
func (f *family) finisherOf(e event) *account {
	if f.holder != nil && f.holder.stateOf(e).isOwed() {
		return nil
	}
	return f.earlierFinisherOf(e)
}

// earlierFinisherOf is like finisherOf, but ignores a replay.
func (f *family) earlierFinisherOf(e event) *account {
	if f.stateOf(e).countsAsFinished() {
		return f.account
	}
	return firstWith(f.kin, e, finished, inFlight)
}

// findOvertaken returns those of a consumer's candidates whose aggregate has a newer event that is finished. Its kin
// count only for the routes that it has.
func findOvertaken(ctx context.Context, q Reader, a *account, accounts []*account, candidates *positionSet) (*positionSet, error) {
	if candidates.count == 0 {
		return &positionSet{}, nil
	}

	var through int64
	for _, other := range accounts {
		mayBeKin := len(a.Origins)+len(other.Origins) > 0
		if other != a && !mayBeKin {
			continue
		}
		if err := other.readMarks(ctx, q); err != nil {
			return nil, err
		}
		through = max(through, other.lastFinished())
	}

	families := map[eventKind]*family{}
	return filterEarlier(ctx, q, candidates, through, func(e event) bool {
		if families[e.eventKind] == nil {
			kinAmong := accounts
			if !e.matchesAny(a.routes) {
				kinAmong = nil
			}
			families[e.eventKind] = new(familyOf(a, e.eventKind, kinAmong))
		}
		return families[e.eventKind].finisherOf(e) != nil
	})
}

// filterEarlier returns those candidates that precede a marked event of their aggregate, up to a position.
func filterEarlier(ctx context.Context, q Reader, candidates *positionSet, through int64, isMarked func(event) bool) (*positionSet, error) {
	if candidates.count == 0 {
		return &positionSet{}, nil
	}

	earlier, err := findEarlier(ctx, q, candidates.first-1, through, isMarked)
	if err != nil {
		return nil, err
	}
	return candidates.filter(earlier.has), nil
}

// lastFinished returns a position after which the consumer has finished no event. It needs readMarks.
func (a *account) lastFinished() int64 {
	return max(a.Cursor, a.marks.positions(finished, inFlight).last)
}

// Past is what a reset of a consumer may undo. It includes what its kin have done with the routes that it has now.
type Past struct {
	Start               int64
	Appends, HasEndings bool // See consumerstate.Stored.
}

// ReadPast returns the zero value for an unknown consumer.
func ReadPast(ctx context.Context, q store.Querier, name string) (past Past, err error) {
	accounts, err := readAccounts(ctx, q)
	if err != nil {
		return past, err
	}
	a := (&Change{accounts: accounts}).find(name)
	if a == nil {
		return past, nil
	}

	past.Start = a.Start
	for _, other := range accounts {
		if other == a || a.continues(other) {
			past.Start = min(past.Start, other.Start)
			past.Appends = past.Appends || other.Appends
			past.HasEndings = past.HasEndings || other.HasEndings
		}
	}
	return past, nil
}

// continues reports whether the consumer has any work that another has done.
func (a *account) continues(other *account) bool {
	return slices.ContainsFunc(other.spans, func(s span) bool {
		return slices.ContainsFunc(a.Types, func(route string) bool {
			return overlap(route, s.route) && haveSameOrigin(a, other, route, s.route)
		})
	})
}
