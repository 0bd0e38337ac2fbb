package deploy

import (
	"cmp"
	"slices"
)

// gain has the facts about one kind of event that a consumer gains.
type gain struct {
	family
	search *search
	policy Policy

	since       int64 // The consumer or its kin first had the route after this position.
	wantedAfter int64 // See Wanted.WantedAfter.

	others  []party // the consumers other than its kin that have or had the route
	removed []party // those of others that lose it in this release, without an heir
	retired []party // those of others that have lost it earlier, without an heir
}

func (s *search) newGain(kind eventKind) *gain {
	g := &gain{family: familyOf(s.account, kind, s.change.accounts), search: s, since: never, wantedAfter: never}
	if s.wanted.Policy != nil {
		g.policy = s.wanted.Policy(kind.eventType, kind.aggregateType)
	}
	for route, after := range s.wanted.WantedAfter {
		if kind.matches(route) && slices.Contains(s.gained, route) {
			g.wantedAfter = min(g.wantedAfter, after)
		}
	}

	for _, a := range s.change.accounts {
		if p := a.partyFor(kind); len(p.spans) > 0 {
			g.include(p, kind)
		}
	}
	return g
}

// include sorts a consumer that has or had the route into the gain's lists.
func (g *gain) include(p party, kind eventKind) {
	if p.originOf(kind) == g.originOf(kind) {
		g.since = min(g.since, p.spans[0].after)
		return
	}

	g.others = append(g.others, p)
	change := g.search.change
	if change.isContinued(p.account, kind) {
		return
	}
	if change.removes(p) || g.waitsFor(p.account) {
		g.removed = append(g.removed, p)
	} else {
		g.retired = append(g.retired, p)
	}
}

// isContinued reports whether a consumer or an heir does its work for a kind of event after the release.
func (c *Change) isContinued(a *account, kind eventKind) bool {
	origin := a.originOf(kind)
	return slices.ContainsFunc(c.accounts, func(heir *account) bool {
		return heir.originOf(kind) == origin && kind.matchesAny(heir.routes)
	})
}

// removes reports whether it is this release that takes a lost route from a consumer, in the sense of rule 4.
func (c *Change) removes(p party) bool {
	// It had the route when it last ran, even if it has been missing since.
	if p.isInTypes && (!p.isMissing() || c.release.CountsMissingAsRemoved) {
		return true
	}

	number := cmp.Or(c.release.StartNumber, c.number)
	return slices.ContainsFunc(p.spans, func(s span) bool { return s.ended >= number })
}

// decide plans one event of a gained route.
func (g *gain) decide(e event) {
	for _, p := range g.kin {
		if p.stateOf(e).isOwed() {
			p.handedOver.add(e.position)
		}
	}

	own := g.stateOf(e)
	finisher := g.finisherOf(e)
	if finisher == g.account {
		return
	}
	if finisher != nil { // Rule 3
		needsRecord := own == passed && e.position > g.Start
		if own.isParked() || g.wouldRead(e) || needsRecord {
			g.record(Done, e, finisher)
		}
		return
	}
	if own.isParked() && own != setAside {
		return
	}

	if giver := firstWith(g.kin, e, dead, held); giver != nil { // Rule 3
		g.record(MovedDead, e, giver)
		g.takeOver(e, giver)
		return
	}
	if giver := firstWith(g.kin, e, queued, setAside, unread); giver != nil {
		if g.earlierFinisherOf(e) != nil { // An operator has asked for it, although newer events may be finished.
			g.record(Moved, e, giver)
		} else {
			g.propose(Moved, e, giver)
		}
		g.takeOver(e, giver)
		return
	}

	if giver := g.giverOfSkippedTimer(e, own); giver != nil {
		giver.handedOver.add(e.position)
		g.propose(Moved, e, giver)
		return
	}

	// Rule 2. A consumer that returns reads its unread events as after any stop.
	if own == setAside {
		g.propose(Runs, e, nil)
	}
	if own == passed {
		g.decidePassed(e)
	}
}

// giverOfSkippedTimer finds a reminder that a late declaration moves. It became due after its consumer had left, and
// the heir skipped it because of its start. The result is nil for any other event.
func (g *gain) giverOfSkippedTimer(e event, own state) *account {
	if own != gone || len(g.spans) == 0 || e.position <= g.spans[0].after || !e.matchesAny(g.declared) {
		return nil
	}

	for _, p := range g.kin {
		if p.isInTypes && e.position > p.Cursor && p.marks.get(e.position) == passed {
			return p.account
		}
	}
	return nil
}

// decidePassed plans an event that neither the consumer nor its kin have finished or still owe.
func (g *gain) decidePassed(e event) {
	cameDuringWait := g.IsWaiting && len(g.spans) > 0 && e.position > g.spans[0].after
	isLeftOutByKin := firstWith(g.kin, e, gone) != nil

	switch {
	case cameDuringWait:
		g.search.firstOwn = min(g.search.firstOwn, e.position)
	case e.isRun():
		g.decideRun(e)
	case e.position > g.wantedAfter && !isLeftOutByKin:
		g.decideOverlap(e)
	case e.position > g.since && !isLeftOutByKin: // Rule 5
		g.propose(Missed, e, nil)
	case len(g.kin) > 0: // It precedes their work, or they have left it out.
		if g.wouldRead(e) || e.position > g.Start {
			g.record(LeftOut, e, nil)
		}
	case g.isBeginner():
		g.decideForBeginner(e)
	case g.wouldRead(e):
		g.decideUnread(e)
	case e.position > g.Start:
		g.decideEarlier(e)
	}
}

// decideRun plans an earlier run of a schedule. A waiting run moves with its job. The others are never missed,
// because only the latest time counts.
func (g *gain) decideRun(e event) {
	if giver := firstWith(g.removed, e, queued, unread); giver != nil {
		giver.handedOver.add(e.position)
		g.propose(Moved, e, giver)
		return
	}
	if g.wouldRead(e) || e.position > g.Start {
		g.groups.add(groupKey{kind: LeftOut, eventType: e.eventType, areRuns: true}, e.position)
	}
}

// decideForBeginner is rule 4, for an event of a route that a new consumer has not taken over.
func (g *gain) decideForBeginner(e event) {
	if !g.wouldRead(e) {
		if g.isNew && g.wanted.IsStartDefault && !g.isTaken(e) {
			g.record(BeginsLater, e, nil)
		}
		return
	}

	g.search.firstOwn = min(g.search.firstOwn, e.position)
	if other := firstWith(g.removed, e, finished, inFlight); other != nil {
		g.willWait = true
		if !slices.Contains(g.WaitedFor, other.Name) {
			g.WaitedFor = append(g.WaitedFor, other.Name)
		}
		g.groups.add(groupKey{kind: Waits, other: other}, e.position)
		return
	}
	if other := firstWith(g.retired, e, finished); other != nil {
		g.record(Rereads, e, other)
	}
}

// decideUnread is rule 4, for an event after the cursor of an existing consumer.
func (g *gain) decideUnread(e event) {
	if other := firstWith(g.removed, e, finished, inFlight); other != nil {
		g.record(Repeated, e, other)
		return
	}
	g.propose(unreadKinds[g.policy], e, nil)
}

// decideEarlier is rule 5, for an event that an existing consumer has passed before it ever had the route.
func (g *gain) decideEarlier(e event) {
	switch {
	case g.policy == Refuse:
		g.record(refused, e, nil)
	case g.policy == LeaveOut || g.isTaken(e):
		g.record(LeftOut, e, nil)
	case len(g.spans) > 0: // This may be a rollback, which no limit may refuse.
		g.propose(Missed, e, nil)
	default:
		g.propose(untaken, e, nil)
	}
}

// decideOverlap plans an event that this release's application has appended while the previous outlog still ran.
// The release has asked for it, so it runs.
func (g *gain) decideOverlap(e event) {
	if other := firstWith(g.removed, e, finished, inFlight); other != nil { // Rule 4
		g.record(Repeated, e, other)
		return
	}

	hasPassed := e.position <= max(g.Cursor, g.AheadThrough)
	if hasPassed && e.position > g.Start {
		g.record(CaughtUp, e, nil)
	}
}

// takeOver lets a moved event keep its corrected payload, its attempts and its due time. In a replay, it also drops
// the consumer's earlier result.
func (g *gain) takeOver(e event, giver *account) {
	if giver.corrected.has(e.position) {
		g.corrections.add(groupKey{other: giver}, e.position)
	}
	if mark := giver.marks.get(e.position); mark == queued || mark == setAside {
		g.tried.add(groupKey{kind: Moved, other: giver}, e.position)
	}
	if g.stateOf(e) == finished {
		g.replayed.add(e.position)
	}
}

// wouldRead reports whether the consumer would get an event from the log if the plan did nothing.
func (g *gain) wouldRead(e event) bool {
	isAhead := e.position > g.Cursor || g.isNew && g.wanted.AsksForPast
	return isAhead && g.marks.get(e.position) != gone
}

// isTaken reports whether another consumer has finished an event, or will.
func (g *gain) isTaken(e event) bool {
	return slices.ContainsFunc(g.others, func(p party) bool {
		state := p.stateOf(e)
		return state != passed && state != gone && state != held && p.hadRouteFor(e)
	})
}

// record gives an event its effect.
func (g *gain) record(kind Kind, e event, other *account) {
	g.groups.add(groupKey{kind: kind, eventType: e.eventType, other: other}, e.position)
}

// propose gives an event an effect that rule 6 may replace.
func (g *gain) propose(kind Kind, e event, other *account) {
	g.search.candidates.add(groupKey{kind: kind, eventType: e.eventType, other: other}, e.position)
}
