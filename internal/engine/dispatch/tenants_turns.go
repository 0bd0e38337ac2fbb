package dispatch

import (
	"cmp"
	"container/list"
	"iter"
)

// tenantTurns is the round-robin order of the tenants that have a ready queue, together with their totals. The tenants
// keep it up to date, through the methods in this file.
type tenantTurns struct {
	// ready has the tenants with a queue in each ready list. The one that was served last is at the back.
	ready [tenantClasses][readyKinds]list.List
	turn  int // It rises each time that a tenant is served.

	tenants  [tenantClasses]int
	inFlight [tenantClasses]int

	freshEvents, tenantsWithFresh int

	// These tenants may have lost their last event. tenantScheduler takes them from here.
	drained []*tenant // no event to send
	emptied []*tenant // no queue
}

// turnState is a tenant's part of tenantTurns.
type turnState struct {
	turns         *tenantTurns
	class         tenantClass // the class under which it is listed and counted
	lastTurn      int         // tenantTurns.turn when it was last served
	readyElements [readyKinds]*list.Element
}

// tenantsIn iterates over a list of tenants. The loop may remove the current one.
func tenantsIn(tenants *list.List) iter.Seq[*tenant] {
	return func(yield func(*tenant) bool) {
		for element := tenants.Front(); element != nil; {
			next := element.Next()
			if !yield(element.Value.(*tenant)) {
				return
			}
			element = next
		}
	}
}

// compareTurns orders tenants by their claim to a free slot: the fewest requests in flight first, and then the one that
// was served longest ago.
func compareTurns(a, b *tenant) int {
	return cmp.Or(cmp.Compare(a.inFlight, b.inFlight), cmp.Compare(a.lastTurn, b.lastTurn))
}

// enqueue puts a tenant behind those that wait in a list, but before the one that was just served.
func (s *tenantTurns) enqueue(tenants *list.List, t *tenant) *list.Element {
	if last := tenants.Back(); last != nil && last.Value.(*tenant).lastTurn == s.turn {
		return tenants.InsertBefore(t, last)
	}
	return tenants.PushBack(t)
}

// next returns the eligible tenant of a class whose turn it is in a ready list, or nil. It stops at the first one
// without a request in flight, so its cost depends on the concurrency, and not on the number of tenants.
func (s *tenantTurns) next(class tenantClass, kind readyKind, isEligible func(*tenant) bool) (best *tenant) {
	for t := range tenantsIn(&s.ready[class][kind]) {
		if (best == nil || t.inFlight < best.inFlight) && isEligible(t) {
			best = t
		}
		if best != nil && best.inFlight == 0 {
			break
		}
	}
	return best
}

// hasHealthyBacklog reports whether a tenant with a closed breaker has untried events ready.
func (s *tenantTurns) hasHealthyBacklog() bool {
	for class := range trippedTenants {
		if s.ready[class][readyFresh].Len()+s.ready[class][readyClaimed].Len() > 0 {
			return true
		}
	}
	return false
}

// claimedWithoutSlot counts the parked queues that are loaded, but cannot be sent because their
// tenant has used up its share of the concurrency.
func (s *tenantTurns) claimedWithoutSlot(slots slotState) (count int) {
	for class := range tenantClasses {
		for _, kind := range claimedKinds {
			for t := range tenantsIn(&s.ready[class][kind]) {
				if !t.hasSlot(slots) {
					count += t.ready[kind].Len()
				}
			}
		}
	}
	return count
}

// unclaimedForFailing returns how many more failing tenants may claim events: one for each free slot of their share.
func (s *tenantTurns) unclaimedForFailing(slots slotState) int {
	free := slots.freeForFailing
	for _, kind := range claimedKinds {
		free -= s.ready[failingTenants][kind].Len() + s.ready[trippedTenants][kind].Len()
	}
	return free
}

// markServed moves the tenant to the end of the round-robin order.
func (t *tenant) markServed() {
	t.turns.turn++
	t.lastTurn = t.turns.turn
	for kind, element := range t.readyElements {
		if element != nil {
			t.turns.ready[t.class][kind].MoveToBack(element)
		}
	}
}

// moveToClass lists and counts the tenant under another class.
func (t *tenant) moveToClass(class tenantClass) {
	turns := t.turns
	for kind, element := range t.readyElements {
		if element != nil {
			turns.ready[t.class][kind].Remove(element)
			t.readyElements[kind] = turns.enqueue(&turns.ready[class][kind], t)
		}
	}

	turns.tenants[t.class]--
	turns.tenants[class]++
	turns.inFlight[t.class] -= t.inFlight
	turns.inFlight[class] += t.inFlight
	t.class = class
}

// addReady appends a queue to the tenant's own ready list of the queue's kind.
func (t *tenant) addReady(queue *aggregateQueue) {
	if t == nil {
		return
	}

	kind := queue.readyKind
	queue.tenantElement = t.ready[kind].PushBack(queue)
	if t.readyElements[kind] == nil {
		t.readyElements[kind] = t.turns.enqueue(&t.turns.ready[t.class][kind], t)
	}
}

func (t *tenant) removeReady(queue *aggregateQueue) {
	if t == nil {
		return
	}

	kind := queue.readyKind
	t.ready[kind].Remove(queue.tenantElement)
	queue.tenantElement = nil
	if t.ready[kind].Len() == 0 {
		t.turns.ready[t.class][kind].Remove(t.readyElements[kind])
		t.readyElements[kind] = nil
		t.noteIfDrained()
	}
}

func (t *tenant) countInFlight(delta int) {
	t.inFlight += delta
	t.turns.inFlight[t.class] += delta
}

func (t *tenant) countQueues(delta int) {
	if t == nil {
		return
	}

	t.queues += delta
	if t.queues == 0 {
		t.turns.emptied = append(t.turns.emptied, t)
		t.noteIfDrained()
	}
}

func (t *tenant) countFresh(delta int) {
	if t == nil {
		return
	}

	t.turns.tenantsWithFresh += min(t.freshEvents+delta, 1) - min(t.freshEvents, 1)
	t.turns.freshEvents += delta
	t.freshEvents += delta
	t.noteIfDrained()
}

func (t *tenant) noteIfDrained() {
	if t.freshEvents == 0 && t.claimedCount() == 0 {
		t.turns.drained = append(t.turns.drained, t)
	}
}
