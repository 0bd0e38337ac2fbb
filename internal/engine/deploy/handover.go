package deploy

import (
	"context"
	"slices"
	"strings"

	"outlog/internal/base/typepattern"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
)

// This file has what moves with a route, apart from its events.

// planPause pauses a consumer that takes a route over from one that is paused. It also does if that one has a pending
// reset, which will no longer cover the route.
func (c *Change) planPause(_ context.Context, _ Reader, a *account) error {
	if a.IsPaused && !a.IsWaiting {
		return nil
	}

	for _, route := range slices.Concat(without(a.routes, a.openRoutes()), a.declared) {
		for _, giver := range c.accounts {
			isHalted := giver.hasMovablePause() || giver.HasPendingReset
			if giver == a || !isHalted || !c.isLastHolder(giver, a, route) {
				continue
			}

			kind := PauseMoved
			reason := strings.TrimSuffix("it has taken over paused work from "+giver.newName()+": "+giver.Pause.Reason, ": ")
			a.newPause = parked.Pause{By: parked.ByRelease, Reason: reason, CopyOf: giver.Pause.CopyOf}
			if giver.HasPendingReset {
				kind = ResetMissed
				a.newPause.By = parked.ByMissedReset
				a.newPause.Reason = "it has taken over work from " + giver.newName() + ", whose pending reset does not cover it"
			}
			a.warn(Effect{Kind: kind, Consumer: a.newName(), Other: giver.newName(), Type: TypeOf(route)})
			return nil
		}
	}
	return nil
}

// hasMovablePause reports whether the consumer's work is paused. A wait and a 410 concern only the consumer itself.
func (a *account) hasMovablePause() bool {
	return a.IsPaused && !a.IsWaiting && a.Pause.By != parked.ByReceiver
}

// isLastHolder reports whether the giver was the last to do some of the work that its heir gets with a route.
func (c *Change) isLastHolder(giver, heir *account, route string) bool {
	isDeclared := slices.Contains(heir.declared, route)

	// sameWorkIn returns the spans in which a consumer has done the heir's work.
	sameWorkIn := func(a *account) []span {
		return slices.DeleteFunc(slices.Clone(a.spans), func(s span) bool {
			return !overlap(route, s.route) || !haveSameOrigin(heir, a, route, s.route)
		})
	}
	isFollowed := func(earlier span) bool {
		follows := func(s span) bool { return s.began >= earlier.ended && overlap(s.route, earlier.route) }
		return slices.ContainsFunc(c.accounts, func(a *account) bool {
			return (a != heir || !isDeclared) && slices.ContainsFunc(sameWorkIn(a), follows)
		})
	}
	return slices.ContainsFunc(sameWorkIn(giver), func(s span) bool { return !isFollowed(s) })
}

// planRetirement takes from a missing consumer the types that its heirs have, so that their events do not count as
// its backlog.
func (c *Change) planRetirement(_ context.Context, _ Reader, a *account) error {
	if !a.isMissing() || a.IsWaiting {
		return nil
	}

	for _, route := range a.Types {
		isInherited := slices.ContainsFunc(c.accounts, func(heir *account) bool { return heir.inherits(a, route) })
		if isInherited && route != consumerstate.JobRoute(a.Name) {
			a.retiredTypes = append(a.retiredTypes, route)
		}
	}
	return nil
}

// inherits reports whether the consumer does all the work that another has done for a route.
func (a *account) inherits(giver *account, route string) bool {
	return slices.ContainsFunc(a.routes, func(own string) bool {
		_, _, isPair := parked.CutTypePair(own)
		covers := own == route || !isPair && typepattern.Match(TypeOf(own), TypeOf(route))
		return covers && haveEqualOrigins(a, giver, own, route)
	})
}
