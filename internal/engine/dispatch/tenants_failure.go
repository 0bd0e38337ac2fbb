package dispatch

import (
	"net/http"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// This file decides whether a failure concerns one tenant, and passes such results to that tenant's breaker.

// hasReceiverPerTenant reports whether the events go to handlers or workers, which may call another receiver for each
// tenant. Any other target has one receiver.
func (s *scheduler) hasReceiverPerTenant() bool { return s.callsHandlers || s.hasWorkers() }

// blameTenant returns the tenant that a failure concerns, or nil if it concerns the whole consumer. It may reclassify the
// failure.
func (s *scheduler) blameTenant(req *request, f *Failure) *tenant {
	if len(req.tenants) != 1 || !req.tenants[0].isIsolated {
		return nil
	}
	soleTenant := req.tenants[0]

	if f.Verdict == DatabaseError || f.Verdict == Gone {
		return nil
	}

	// The throttle's guess at a rate limit counts, unless the tenant is known to fail.
	isRateLimit := f.Verdict == RateLimited || (f.rateLimited && !soleTenant.flow.IsTripped())
	if (f.Verdict == Outage || isRateLimit) && !s.hasReceiverPerTenant() {
		return nil
	}

	if s.hasTenantBreakers() {
		f.rateLimited = false
		f.increasesInterval = false
	}
	return soleTenant
}

// hasTenantBreakers is false while the whole consumer is down, and in a run that sends each event only once.
func (s *scheduler) hasTenantBreakers() bool { return s.isRoundRobin() && !s.flow.breaker.singleRun }

// markTenantsFailed records the last result of a failed request's tenants. blamed may be nil.
func (s *scheduler) markTenantsFailed(now Now, req *request, blamed *tenant, f *Failure) {
	if !f.rateLimited && !f.IsOutage() {
		for _, t := range req.tenants {
			t.sendsAlone = true // Any of them may be the cause.
		}
	}
	if blamed == nil {
		return
	}

	blamed.lastCallFailed = !f.postpones()
	s.tenants.reclassify(blamed)

	isEventsFault := f.Verdict == Dead || blamed.flow.othersSucceededSinceFirstFailure(f)
	isDown := s.hasReceiverPerTenant() && (f.Verdict == Outage || f.isExplicitOverload())
	switch {
	case f.Verdict == Later:
		s.tenants.failures.remove(blamed.prefix)
	case isDown, !isEventsFault && (f.CanUseAttempt() || f.isOverload()):
		s.tenants.failures.add(blamed.prefix, now.Wall, s.inFlight.lastSequence, isDown)
	}
	f.isOfBrokenTenant = s.tenants.failures.isBroken(blamed.prefix)
}

// recordTenantFailure passes a failure to a tenant's own flow control, and reports whether the tenant's breaker has just
// tripped. It also adjusts f, which the caller passes to the consumer's breaker next.
//
// The consumer's breaker counts the failed aggregates of all tenants, so that a common outage uses no more attempts than
// without tenants. But that count trips only the breakers of the tenants that fail. The consumer's own trips when as many
// tenants have begun to fail, so that a few broken ones do not stop the others.
func (s *scheduler) recordTenantFailure(now time.Time, t *tenant, f *Failure) (justTripped bool) {
	wasTripped := t.flow.IsTripped()
	tenantView := *f
	t.flow.Classify(&tenantView)
	if f.blame == blameReceiver {
		s.flow.breaker.countFailedAggregate(f.Event.Aggregate())
		endangersEvent := f.CanUseAttempt() && !(f.isOverload() && f.inGracePeriod)
		tenantView.isPartOfOutage = endangersEvent && s.flow.breaker.hasReachedThreshold(f)
	}
	t.flow.RecordFailure(now, &tenantView)

	t.earlyProbeAt = s.tenants.earlyProbeTime(now, t, &tenantView)
	if f.isFirstOfEvent() {
		t.recordUntriedEvent() // The tenant may have more untried events for early probes.
	}
	s.tenants.reclassify(t)

	// The event's attempts and retry delay follow the tenant's view of the failure.
	f.othersSucceededSinceLastFailure = tenantView.othersSucceededSinceLastFailure
	f.wasOvertaken = tenantView.wasOvertaken
	f.breakerTripped = tenantView.breakerTripped
	f.attemptWaived = f.attemptWaived || tenantView.attemptWaived

	// The rate limit of a single receiver rejects some requests of every tenant, so that all of them look broken.
	mayBeCommonLimit := f.isOverload() && !s.hasReceiverPerTenant()
	isOvertaken := s.tenants.failures.isOvertaken(t.prefix)
	f.tenant = t
	if wasTripped || (isOvertaken && !mayBeCommonLimit) || tenantView.blame == ignoredByBreaker {
		f.blame = ignoredByBreaker
	} else if f.blame == blameConnection {
		f.blame = blameReceiver // Only the outages of many tenants trip the consumer's breaker.
	}
	return t.flow.IsTripped() && !wasTripped
}

// recordSuccess closes a tenant's breaker, and reports whether it was tripped. t may be nil.
func (s *tenantScheduler) recordSuccess(now Now, t *tenant, req *request) (wasTripped bool) {
	if t == nil {
		return false
	}

	wasTripped = t.flow.IsTripped()
	t.lastCallFailed = false
	t.sendsAlone = false
	t.flow.RecordSuccess(now, req.startedAt)
	s.reclassify(t)
	s.failures.remove(t.prefix)

	// The tenants that have failed until now may have shared an outage that is over.
	for _, prefix := range s.failures.overtake(req.sequence) {
		if other := s.byPrefix[prefix]; other != nil && other.flow.IsTripped() {
			other.flow.breaker.probes.nextAt = now.Monotonic
			s.reclassify(other)
		}
	}
	return wasTripped
}

// recordInconclusive allows a tenant's next probe at once, if its last one has sent nothing.
func (s *tenantScheduler) recordInconclusive(now time.Time, req *request) {
	for _, t := range req.tenants {
		t.flow.breaker.recordInconclusive(now, req.startedAt)
		s.reclassify(t)
	}
}

// earlyProbeTime returns when a failing tenant may send an untried event ahead of its next regular
// probe, or zero if it may not. Such early probes keep valid events from waiting behind rejected
// ones.
func (s *tenantScheduler) earlyProbeTime(now time.Time, t *tenant, f *Failure) time.Time {
	if f.Verdict != Failed {
		return time.Time{}
	}

	// Probes that hang would occupy the other tenants' slots.
	hungWithoutResponse := f.Code == 0 && now.Sub(f.StartedAt) >= slowRequestTime
	if hungWithoutResponse {
		return time.Time{}
	}

	// Each early probe would take a slot, or a share of the rate, from a healthy tenant.
	s.reclassify(t)
	if s.turns.hasHealthyBacklog() {
		return now.Add(maxProbeInterval)
	}

	// The receiver may be down or have a quota. Multiply the interval by the number of tripped
	// tenants, so that the total rate of their probes stays the same.
	interval := maxProbeIntervalOnFailures * time.Duration(max(s.turns.tenants[trippedTenants], 1))
	isInvalidEvent := f.Code == http.StatusBadRequest || f.Code == http.StatusUnprocessableEntity
	if !isInvalidEvent {
		return now.Add(interval)
	}

	// The receiver works, and has rejected only this event. So allow a burst of probes, as a token
	// bucket does: count the interval from when the last early probe was due, and not from now.
	const maxBurst = failedAggregatesToTrip
	lastDueAt := later(t.earlyProbeAt, now.Add(-maxBurst*interval))
	return earlier(lastDueAt, now).Add(interval)
}

// restoreFailures takes over the tenants that have failed in an earlier run, and counts aggregates towards their breakers.
func (s *tenantScheduler) restoreFailures(tenants []parked.FailingTenant, aggregates []outbox.Aggregate) {
	if !s.enabled {
		return // A reload has turned tenants off again.
	}

	s.failures.restore(tenants)
	for _, aggregate := range aggregates {
		t := s.ownerOf(aggregate)
		t.flow.breaker.countFailedAggregate(aggregate)
		s.turns.emptied = append(s.turns.emptied, t)
	}
}

// forgetLastFailures is called when a rate limit of the whole receiver explains the failures so far.
func (s *tenantScheduler) forgetLastFailures() {
	for _, t := range s.byPrefix {
		t.lastCallFailed = false
		t.sendsAlone = false
		s.reclassify(t)
	}
}

func (s *tenantScheduler) resetBreakers() {
	for _, t := range s.byPrefix {
		t.flow.Reset()
		s.reclassify(t)
	}
}
