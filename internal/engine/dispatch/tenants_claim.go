package dispatch

import (
	"container/heap"
	"container/list"
	"iter"
	"slices"
	"time"
)

// This file decides whose parked events a checkpoint claims. tenants_due.go reads when they are due.

// dueTenants has each tenant with a scheduled event, in one of three places.
type dueTenants struct {
	notDue        tenantHeap               // by wall-clock time
	due           [tenantClasses]list.List // in round-robin order
	awaitingProbe tenantHeap               // by monotonic time; their events are due, but their breakers hold them back
}

// dueState is a tenant's part of dueTenants.
type dueState struct {
	nextParkedDue time.Time

	dueElement *list.Element // nil unless it is in dueTenants.due
	heap       *tenantHeap   // nil unless it is in a heap
	heapIndex  int
	wakeAt     time.Time // its key in that heap
}

// add lists a tenant if it has a scheduled event. The next call of advance finds out whether that is due.
func (d *dueTenants) add(t *tenant) {
	if !t.nextParkedDue.IsZero() {
		d.notDue.add(t, t.nextParkedDue)
	}
}

func (d *dueTenants) remove(t *tenant) {
	if t.heap != nil {
		heap.Remove(t.heap, t.heapIndex)
	}
	if t.dueElement != nil {
		d.due[t.class].Remove(t.dueElement)
		t.dueElement = nil
	}
}

func (d *dueTenants) isAwaitingProbe(t *tenant) bool { return t.heap == &d.awaitingProbe }

func (d *dueTenants) moveToBack(t *tenant) {
	if t.dueElement != nil {
		d.due[t.class].MoveToBack(t.dueElement)
	}
}

// advance moves the tenants whose time has come into the round-robin order.
func (d *dueTenants) advance(now Now) {
	wake := func(waiting *tenantHeap, now time.Time) {
		for len(*waiting) > 0 && !(*waiting)[0].wakeAt.After(now) {
			t := heap.Pop(waiting).(*tenant)
			t.dueElement = t.turns.enqueue(&d.due[t.class], t)
		}
	}
	wake(&d.notDue, now.Wall)
	wake(&d.awaitingProbe, now.Monotonic)
}

// claimable iterates over the tenants of a class that can claim parked events now, in round-robin order. It sets aside
// those that it finds waiting for a time, so that no later search passes them.
func (d *dueTenants) claimable(now Now, class tenantClass, slots slotState) iter.Seq[*tenant] {
	return func(yield func(*tenant) bool) {
		for t := range tenantsIn(&d.due[class]) {
			switch wait := t.untilProbe(now.Monotonic); {
			case !now.hasReached(t.nextParkedDue): // The clock was set back.
				d.remove(t)
				d.add(t)
			case wait > 0:
				d.remove(t)
				d.awaitingProbe.add(t, now.Monotonic.Add(wait))
			case t.claimableAggregates(slots) > 0 && !yield(t):
				return
			}
		}
	}
}

// setParkedDue records when the tenants' parked events become due.
func (s *tenantScheduler) setParkedDue(dues tenantDues) {
	if dues.isComplete {
		isListed := make(map[string]bool, len(dues.list))
		for _, due := range dues.list {
			isListed[due.Prefix] = true
		}
		for _, t := range s.dues.all() {
			if !isListed[t.prefix] {
				s.schedule(t, time.Time{}, dues.readAt)
			}
		}
	}

	for _, due := range dues.list {
		s.schedule(s.getOrCreate(due.Prefix), due.At, dues.readAt)
	}
	s.forgetEmptied()
}

func (d *dueTenants) all() []*tenant {
	tenants := slices.Concat(d.notDue, d.awaitingProbe)
	for class := range tenantClasses {
		tenants = slices.AppendSeq(tenants, tenantsIn(&d.due[class]))
	}
	return tenants
}

// schedule records when a tenant's next parked event is due. A tenant that stays due keeps its turn.
func (s *tenantScheduler) schedule(t *tenant, dueAt, now time.Time) {
	t.nextParkedDue = dueAt
	isDue := !dueAt.IsZero() && !dueAt.After(now)
	if isDue && t.dueElement != nil {
		return
	}

	s.dues.remove(t)
	s.dues.add(t)
	if !isDue {
		t.noteIfDrained()
	}
	if dueAt.IsZero() {
		s.turns.emptied = append(s.turns.emptied, t)
	}
}

// awaitsClaim reports whether a tenant of one of the classes can claim a parked event now.
func (s *tenantScheduler) awaitsClaim(now Now, slots slotState, classes ...tenantClass) bool {
	s.dues.advance(now)
	for _, class := range classes {
		if class != healthyTenants && s.turns.unclaimedForFailing(slots) <= 0 {
			continue
		}
		for range s.dues.claimable(now, class, slots) {
			return true
		}
	}
	return false
}

// nextClaimAt returns the earliest wall-clock time at which a tenant may be able to claim a parked event. It returns
// zero if a request must end first.
func (s *tenantScheduler) nextClaimAt(now Now, slots slotState) (first time.Time) {
	if s.awaitsClaim(now, slots, healthyTenants, failingTenants, trippedTenants) {
		return now.Wall
	}

	if len(s.dues.notDue) > 0 {
		first = s.dues.notDue[0].wakeAt
	}
	if len(s.dues.awaitingProbe) > 0 {
		first = earlier(first, now.toWall(s.dues.awaitingProbe[0].wakeAt))
	}
	return first
}

// tenantClaim is one tenant's part of a claimPlan.
type tenantClaim struct {
	prefix        string
	maxAggregates int

	// These choose the event of a probe. The success of a rejected event would reveal a rate limit.
	prefersUntried  bool
	prefersRejected bool
}

// planClaims returns up to limit tenants that can claim parked events now, in the order of compareTurns.
func (s *tenantScheduler) planClaims(now Now, slots slotState, limit int) (claims []tenantClaim) {
	s.dues.advance(now)
	failingLimit := min(limit, s.turns.unclaimedForFailing(slots))
	failing := slices.Concat(
		firstInTurn(s.dues.claimable(now, failingTenants, slots), failingLimit),
		firstInTurn(s.dues.claimable(now, trippedTenants, slots), failingLimit),
	)
	candidates := slices.Concat(
		firstInTurn(s.dues.claimable(now, healthyTenants, slots), limit),
		sortedByTurn(failing, failingLimit),
	)

	for _, t := range sortedByTurn(candidates, limit) {
		claims = append(claims, tenantClaim{
			prefix:          t.prefix,
			maxAggregates:   t.claimableAggregates(slots),
			prefersUntried:  t.flow.NextProbeIsUntried() || t.probesEarly(),
			prefersRejected: t.flow.IsTripped() && t.flow.lastWasOverload,
		})

		// A tenant whose events turn out not to be claimable must not stay ahead of the others.
		t.lastTurn = max(t.lastTurn, s.turns.turn-1)
		s.dues.moveToBack(t)
	}
	return claims
}

// firstInTurn collects tenants until it has limit of them without a request in flight. No later one could go first.
func firstInTurn(tenants iter.Seq[*tenant], limit int) (collected []*tenant) {
	for t := range tenants {
		if limit <= 0 {
			break
		}
		if t.inFlight == 0 {
			limit--
		}
		collected = append(collected, t)
	}
	return collected
}

func sortedByTurn(tenants []*tenant, limit int) []*tenant {
	slices.SortStableFunc(tenants, compareTurns)
	return tenants[:min(len(tenants), max(limit, 0))]
}

// tenantHeap is a heap.Interface, ordered by wakeAt.
type tenantHeap []*tenant

func (h *tenantHeap) add(t *tenant, wakeAt time.Time) {
	t.wakeAt = wakeAt
	heap.Push(h, t)
}

func (h tenantHeap) Len() int { return len(h) }

func (h tenantHeap) Less(i, j int) bool { return h[i].wakeAt.Before(h[j].wakeAt) }

func (h tenantHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].heapIndex = i
	h[j].heapIndex = j
}

func (h *tenantHeap) Push(value any) {
	t := value.(*tenant)
	t.heap = h
	t.heapIndex = len(*h)
	*h = append(*h, t)
}

func (h *tenantHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	t.heap = nil
	*h = slices.Delete(*h, last, last+1)
	return t
}
