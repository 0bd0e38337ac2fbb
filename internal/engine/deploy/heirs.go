package deploy

import "context"

// Heirs says to which consumers a release moves routes. Unlike a Change, it costs no pass over the log.
type Heirs struct{ change *Change }

// Heirs returns the moves of a reload or a start with exactly these consumers. It only reads.
func (r *Releases) Heirs(ctx context.Context, members []Member) (Heirs, error) {
	req := request{members: members}
	var release Release
	for _, member := range members {
		wanted, err := member.Describe(ctx, req.namesBesides(member))
		if err != nil {
			return Heirs{}, err
		}
		release.Consumers = append(release.Consumers, wanted)
	}

	change, err := readChange(ctx, r.db.Reader(), release)
	if err != nil {
		return Heirs{}, err
	}
	for _, a := range change.accounts {
		change.declare(a)
	}
	return Heirs{change}, nil
}

// Givers returns the consumers that lose a route, under the names that they have after the release.
func (h Heirs) Givers() (names []string) {
	for _, a := range h.change.accounts {
		if len(without(a.openRoutes(), a.routes)) > 0 {
			names = append(names, a.newName())
		}
	}
	return names
}

// Of returns the consumer that gets a giver's unfinished event, or "" if the event does not move.
func (h Heirs) Of(giver, eventType, aggregateType string) string {
	kind := eventKind{eventType, aggregateType}
	for _, a := range h.change.accounts {
		losesRoute := a.newName() == giver && kind.matchesAny(a.openRoutes()) && !kind.matchesAny(a.routes)
		if !losesRoute {
			continue
		}

		for _, heir := range h.change.accounts {
			if kind.matchesAny(heir.routes) && heir.originOf(kind) == a.originOf(kind) {
				return heir.newName()
			}
		}
	}
	return ""
}

// HadRoute reports whether a consumer has the route of an event in the stored release.
func (h Heirs) HadRoute(name, eventType, aggregateType string) bool {
	a := h.change.find(name)
	return a != nil && eventKind{eventType, aggregateType}.matchesAny(a.openRoutes())
}

// IsSettled reports whether the tables show the release with which the consumers run. They do not before the start is
// stored, and while a release has steps left.
func (r *Releases) IsSettled(ctx context.Context) (bool, error) {
	select {
	case <-r.startStored:
	default:
		return false, nil
	}

	isUnfinished, err := hasSteps(ctx, r.db.Reader())
	return !isUnfinished && err == nil, err
}
