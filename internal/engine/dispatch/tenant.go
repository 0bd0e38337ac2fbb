package dispatch

import (
	"strings"
	"time"
)

// tenant is the scheduling state of the aggregates whose ids share a prefix; see parked.TenantPrefix.
//
// A target without tenants has a nil *tenant in each queue. The methods that are called for every queue
// do nothing then.
type tenant struct {
	prefix string
	flow   FlowControl

	lastTurn          int // tenantScheduler.turn when the tenant was last served
	nextParkedDue     time.Time
	lastRequestFailed bool

	queues      int
	ready       [readyKinds]int // It counts the tenant's queues in each ready list.
	inFlight    int             // It counts the requests that have one of the tenant's events.
	freshEvents int             // current only after tenantScheduler.recountFresh

	// While the tenant's breaker is tripped, its untried events are sent as early probes, because the
	// receiver may reject only certain events.
	mayHaveUntried bool
	earlyProbeAt   time.Time // zero if the last failure allows no early probe
}

func (t *tenant) name() string { return strings.TrimSuffix(t.prefix, ":") }

func (t *tenant) countQueues(delta int) {
	if t != nil {
		t.queues += delta
	}
}

func (t *tenant) countReady(kind readyKind, delta int) {
	if t != nil {
		t.ready[kind] += delta
	}
}

func (t *tenant) recordUntriedEvent() {
	if t != nil {
		t.mayHaveUntried = true
	}
}

// recordClaim ends the early probes if a claim has found no untried event.
func (t *tenant) recordClaim() {
	if t != nil && !t.hasUntriedReady() {
		t.mayHaveUntried = false
	}
}

// recordRequestStart counts a request in flight. If that request is the regular probe of the
// tenant's tripped breaker, it schedules the next probe.
func (t *tenant) recordRequestStart(now time.Time) {
	t.inFlight++

	// An early probe, which sends an untried event ahead of the schedule, does not postpone the
	// regular one. While the breaker is closed, RecordProbe does nothing.
	if t.flow.UntilScheduledProbe(now) <= 0 {
		sentOldest := !t.flow.NextProbeIsUntried()
		t.flow.RecordProbe(now, sentOldest)
	}
}

func (t *tenant) recordRequestEnd() { t.inFlight-- }

func (t *tenant) markLastRequestFailed() { t.lastRequestFailed = true }

func (t *tenant) forgetLastFailure() { t.lastRequestFailed = false }

func (t *tenant) markServed(turn int) { t.lastTurn = turn }

func (t *tenant) setParkedDue(at time.Time) { t.nextParkedDue = at }

func (t *tenant) scheduleEarlyProbe(at time.Time) { t.earlyProbeAt = at }

func (t *tenant) resetFreshCount() { t.freshEvents = 0 }

func (t *tenant) countFreshEvent() { t.freshEvents++ }

// recordSuccess closes the tenant's breaker, and reports whether it was tripped.
func (t *tenant) recordSuccess(now Now, startedAt time.Time) (wasTripped bool) {
	if t == nil {
		return false
	}

	wasTripped = t.flow.IsTripped()
	t.lastRequestFailed = false
	t.flow.RecordSuccess(now, startedAt)
	return wasTripped
}

func (t *tenant) hasReadyQueues() bool { return t.ready != [readyKinds]int{} }

func (t *tenant) hasUntriedReady() bool { return t.ready[readyFresh]+t.ready[readyClaimed] > 0 }

func (t *tenant) claimedCount() int { return t.ready[readyClaimed] + t.ready[readyRetry] }

// probesEarly reports whether an untried event may go before the tenant's next regular probe.
func (t *tenant) probesEarly() bool {
	return t.flow.breaker.state == breakerHalfOpen && t.mayHaveUntried && !t.earlyProbeAt.IsZero()
}

// untilProbe returns how long the tenant's breaker holds its next request back.
func (t *tenant) untilProbe(now time.Time) time.Duration {
	regular := t.flow.untilProbe(now)
	if t.probesEarly() {
		return min(regular, t.earlyProbeAt.Sub(now))
	}
	return regular
}

// hasSlot reports whether the tenant may have another request in flight. A tenant that has one already
// leaves the last slot to the others.
func (t *tenant) hasSlot(slots slotState) bool {
	return t.inFlight == 0 || (slots.hasSpare && !t.flow.IsTripped())
}

func (t *tenant) maySend(now time.Time, slots slotState) bool {
	return t.hasSlot(slots) && t.untilProbe(now) <= 0
}

// mayShareBatch reports whether the events of two tenants may be in one request.
func (t *tenant) mayShareBatch(other *tenant) bool {
	return t == other || (t.isKnownHealthy() && other.isKnownHealthy())
}

// isKnownHealthy is false while a request is in flight too, because that request may be hanging.
func (t *tenant) isKnownHealthy() bool {
	return t.inFlight == 0 && !t.lastRequestFailed && !t.flow.IsTripped()
}

// claimableAggregates returns how many more of the tenant's parked aggregates a checkpoint may
// claim, that is, load for sending.
func (t *tenant) claimableAggregates(slots slotState) int {
	needsFreeSlot := t.flow.IsTripped() || !slots.mayClaimAhead
	switch {
	case needsFreeSlot && !t.hasSlot(slots):
		// The events could not be sent now, and may not be prefetched.
		return 0
	case t.flow.IsTripped():
		return 1 - t.claimedCount() // A probe needs only one.
	case t.claimedCount() >= slots.queuesPerRound:
		return 0 // Enough aggregates are loaded already.
	}

	// The supply is low. Prefetch enough to keep the request slots busy until the next checkpoint.
	return claimAheadRounds*slots.queuesPerRound - t.claimedCount()
}

// nextClaimAt returns the wall-clock time at which one of the tenant's parked events can be claimed. It
// returns zero if a request must end first.
func (t *tenant) nextClaimAt(now Now, slots slotState) time.Time {
	if t.claimableAggregates(slots) <= 0 {
		return time.Time{}
	}
	if wait := t.untilProbe(now.Monotonic); wait > 0 {
		return later(t.nextParkedDue, now.Wall.Add(wait))
	}
	return t.nextParkedDue
}
