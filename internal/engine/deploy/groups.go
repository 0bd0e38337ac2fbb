package deploy

// groupKey identifies the events of a consumer on which a release has the same effect.
type groupKey struct {
	kind      Kind
	eventType string   // "" for Kept and Waits
	other     *account // See Effect.Other.
	areRuns   bool     // They are earlier runs of a schedule, which need no report.
}

type group struct {
	groupKey
	positions positionSet
}

// groups keeps its groups in the order of their creation. Its zero value is empty.
type groups struct {
	list  []*group
	byKey map[groupKey]*group
}

func (gs *groups) add(key groupKey, position int64) {
	g := gs.byKey[key]
	if g == nil {
		if gs.byKey == nil {
			gs.byKey = map[groupKey]*group{}
		}
		g = &group{groupKey: key}
		gs.byKey[key] = g
		gs.list = append(gs.list, g)
	}
	g.positions.add(position)
}

// positions returns the positions in all groups of some kinds.
func (gs *groups) positions(kinds ...Kind) *positionSet {
	found := &positionSet{}
	for _, g := range gs.list {
		if g.kind.isOneOf(kinds...) {
			found.addAll(&g.positions)
		}
	}
	return found
}

// effectAt describes the group as one of a's.
func (g *group) effectAt(a *account) Effect {
	var other string
	if g.other != nil {
		other = g.other.newName()
	}

	effect := newEffect(g.kind, a.newName(), other, g.eventType)
	effect.Events = g.positions.count
	effect.First = g.positions.first
	return effect
}
