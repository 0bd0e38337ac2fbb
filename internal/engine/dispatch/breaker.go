package dispatch

import (
	"time"

	"outlog/internal/base/retry"
	"outlog/outbox"
)

// breakerState is the state of a circuitBreaker. Both half-open and open count as tripped. Unlike
// in the textbook, a breaker trips straight to half-open, and opens only for a Retry-After.
type breakerState int

const (
	// breakerClosed allows as many requests as the settings do.
	breakerClosed breakerState = iota

	// breakerHalfOpen allows only probes, which begin one at a time and use no attempts.
	breakerHalfOpen

	// breakerOpen delays the probes too, because the receiver has sent Retry-After. A few untried
	// events may go early, in case the receiver rejects only certain events.
	breakerOpen
)

// The breaker trips when this many aggregates have failed since the last success.
const (
	failedAggregatesToTrip     = 20
	overloadedAggregatesToTrip = 8
	throttledAggregatesToOpen  = 2
)

const (
	// The interval between probes is the time since the breaker tripped, divided by this.
	probeIntervalDivisor = 4

	minProbeInterval           = 100 * time.Millisecond
	maxProbeInterval           = 10 * time.Second
	maxProbeIntervalOnFailures = time.Second      // short, because the events may be at fault
	maxTenantProbeInterval     = 30 * time.Second // long, because each probe costs checkpoints

	maxOpenTime    = 15 * time.Minute
	maxEarlyProbes = 3
)

// circuitBreaker stops a consumer from sending its backlog to a receiver that is down. It trips after
// a connection error, or after many aggregates in a row have failed. It then allows only probes, and
// closes at the first success.
//
// Probes alternate between an event that has failed and an untried one, so that a few invalid events
// cannot keep the breaker tripped.
type circuitBreaker struct {
	singleRun   bool // Each event is sent only once, so only overload responses trip the breaker.
	isForTenant bool

	state            breakerState
	probes           probeSchedule                 // zero while the breaker is closed
	failedAggregates map[outbox.Aggregate]struct{} // A success clears it.
	failedTenants    map[string]struct{}           // the same for the prefixes of tenants; see recordTenantFailure

	// These two outlast a closing, because a rate-limited receiver accepts one probe and then trips the
	// breaker again.
	beganWithFailedEvent  bool
	overloadProbeInterval time.Duration // Each success halves it.
}

// probeSchedule is the state of a tripped breaker.
type probeSchedule struct {
	reason    string
	trippedAt time.Time
	openUntil time.Time // the end of the receiver's Retry-After, or zero

	nextAt          time.Time
	nextIsUntried   bool
	maxInterval     time.Duration
	untriedFailures int
	streak          failureStreak
}

func (b *circuitBreaker) isTripped() bool { return b.state != breakerClosed }

// isProbe reports whether a request was a probe, judging by when it started.
func (b *circuitBreaker) isProbe(startedAt time.Time) bool {
	return b.isTripped() && !startedAt.Before(b.probes.trippedAt)
}

func (b *circuitBreaker) hasManyFailures() bool {
	return len(b.failedAggregates) >= failedAggregatesToTrip
}

// recordFailure counts a failure of the receiver or the connection, and decides how sending
// continues. If the receiver seems down, the breaker trips, and allows only probes. If the receiver
// has also sent a Retry-After that concerns all events, the breaker opens, which delays the probes
// too.
func (b *circuitBreaker) recordFailure(now time.Time, f *Failure, limit rateLimit) {
	wasProbe := b.isProbe(f.StartedAt)
	if wasProbe && f.isFirstOfEvent() {
		b.probes.untriedFailures++
	}
	if f.tenant != nil {
		addUpToThreshold(&b.failedTenants, f.tenant.prefix)
	} else if f.blame == blameReceiver {
		b.countFailedAggregate(f.Event.Aggregate())
	}

	switch {
	case b.asksAllEventsToWait(f):
		b.trip(now, f, limit)
		probeEarly := wasProbe && b.allowsEarlyProbe(limit)
		b.open(now, f.After, probeEarly)
	case b.shouldTrip(f):
		b.trip(now, f, limit)
	case wasProbe && !f.isOverload():
		b.close() // The receiver is back, and has rejected this event.
	}
}

// asksAllEventsToWait reports whether a failure has a Retry-After that concerns all events. A
// single such response may concern only its own event or tenant.
func (b *circuitBreaker) asksAllEventsToWait(f *Failure) bool {
	hasRetryAfter := f.isExplicitOverload() && f.After > 0
	if !hasRetryAfter {
		return false
	}

	if b.hasReachedThreshold(f) {
		return true // The breaker trips anyway.
	}
	if f.tenant != nil {
		return false // The tenant's own breaker handles the failure.
	}

	// The user has declared this response a rate limit, or a few aggregates have got it.
	return f.Verdict == RateLimited || len(b.failedAggregates) >= throttledAggregatesToOpen
}

// shouldTrip reports whether the receiver seems down after a failure.
func (b *circuitBreaker) shouldTrip(f *Failure) bool {
	if b.singleRun && !f.isOverload() {
		return false // A single run tries each event once, even in an outage.
	}
	return f.blame == blameConnection || b.hasReachedThreshold(f)
}

// hasReachedThreshold reports whether enough aggregates have failed to trip the breaker. For a failure that a tenant's
// own breaker handles, it takes as many tenants.
func (b *circuitBreaker) hasReachedThreshold(latest *Failure) bool {
	threshold := failedAggregatesToTrip
	if latest.isOverload() {
		threshold = overloadedAggregatesToTrip
	}

	if latest.tenant != nil {
		return len(b.failedTenants) >= threshold
	}
	return len(b.failedAggregates) >= threshold || latest.isPartOfOutage
}

// countFailedAggregate adds an aggregate to the set of those that have failed since the last success.
func (b *circuitBreaker) countFailedAggregate(aggregate outbox.Aggregate) {
	addUpToThreshold(&b.failedAggregates, aggregate)
}

// addUpToThreshold adds a key to a set, which stops growing at failedAggregatesToTrip, because no threshold is higher.
func addUpToThreshold[K comparable](set *map[K]struct{}, key K) {
	if *set == nil {
		*set = map[K]struct{}{}
	}
	if len(*set) < failedAggregatesToTrip {
		(*set)[key] = struct{}{}
	}
}

// trip restricts sending to probes, if the breaker is still closed. In any case, the latest failure
// sets the reason that operators see, and the longest interval between probes.
func (b *circuitBreaker) trip(now time.Time, f *Failure, limit rateLimit) {
	if b.state == breakerClosed {
		b.beganWithFailedEvent = b.shouldBeginWithFailedEvent(f, limit)
		b.state = breakerHalfOpen
		b.probes = probeSchedule{
			trippedAt:     now,
			nextAt:        now.Add(max(minProbeInterval, limit.sendInterval)),
			nextIsUntried: !b.beganWithFailedEvent,
		}
	}

	b.probes.reason = tripReason(f)
	switch {
	case b.isForTenant:
		b.probes.maxInterval = maxTenantProbeInterval
	case f.IsOutage(), f.isOverload():
		b.probes.maxInterval = maxProbeInterval
	default:
		b.probes.maxInterval = maxProbeIntervalOnFailures
	}
}

// shouldBeginWithFailedEvent reports whether the first probe after a trip resends a failed event
// instead of an untried one. The throttle needs such probes, because it detects a rate limit only
// when a rejected event is later accepted.
func (b *circuitBreaker) shouldBeginWithFailedEvent(f *Failure, limit rateLimit) bool {
	if !f.isOverload() {
		return false
	}
	if limit.isDetected() && f.After > 0 {
		return true // A success after the Retry-After confirms the known limit.
	}
	return !b.beganWithFailedEvent // Successive trips alternate.
}

// tripReason tells an operator why a failure has tripped the breaker.
func tripReason(f *Failure) string {
	switch {
	case f.IsOutage():
		return "outage: " + retry.FirstLine(f.Status)
	case f.isOverload():
		return "the receiver is overloaded: " + retry.FirstLine(f.Status)
	}
	return "events of many aggregates fail in a row"
}

// open delays the probes of a tripped breaker until the receiver's Retry-After has passed. If
// probeEarly is true, the next probe prefers an event that has never failed, which may be sent
// before then.
func (b *circuitBreaker) open(now time.Time, retryAfter time.Duration, probeEarly bool) {
	b.state = breakerOpen
	b.probes.openUntil = later(b.probes.openUntil, now.Add(min(retryAfter, maxOpenTime)))
	if probeEarly {
		b.probes.nextIsUntried = true
	}
}

// close ends the probing. It keeps the count of failed aggregates, so the next failure can trip the
// breaker again at once.
func (b *circuitBreaker) close() {
	b.state = breakerClosed
	b.probes = probeSchedule{}
}

func (b *circuitBreaker) closeAndForgetFailures() {
	clear(b.failedAggregates)
	clear(b.failedTenants)
	b.close()
}

func (b *circuitBreaker) closeOnRequest() {
	b.overloadProbeInterval = 0
	b.close()
}

func (b *circuitBreaker) recordSuccess() {
	b.overloadProbeInterval /= 2
	b.closeAndForgetFailures()
}

// allowsEarlyProbe reports whether an untried event may be sent although the breaker is open.
func (b *circuitBreaker) allowsEarlyProbe(limit rateLimit) bool {
	return b.probes.untriedFailures < maxEarlyProbes && !limit.isDetected()
}

// scheduleNextProbe sets the time of the next probe, when one has just begun. The interval grows
// with the time since the breaker tripped.
func (b *circuitBreaker) scheduleNextProbe(now time.Time, overloaded bool, limit rateLimit) {
	interval := min(now.Sub(b.probes.trippedAt)/probeIntervalDivisor, b.probes.maxInterval)
	if overloaded {
		// An overloaded receiver accepts one probe, and then trips the breaker again. Remember the
		// interval, or it would start from the minimum each time.
		b.overloadProbeInterval = max(b.overloadProbeInterval, interval)
		interval = b.overloadProbeInterval
	}
	b.probes.nextAt = now.Add(max(interval, minProbeInterval, limit.sendInterval))
}

// alternateProbe chooses the kind of the next probe, when one has just begun. Probes alternate
// between an untried event and the event that has been due the longest. If this probe has the
// latter (sentOldest), even for lack of an untried event, the next one looks for an untried event.
func (b *circuitBreaker) alternateProbe(sentOldest bool) {
	b.probes.nextIsUntried = sentOldest || !b.probes.nextIsUntried
}

// recordInconclusive allows the next probe at once, if a request that told nothing about the receiver
// was a probe.
func (b *circuitBreaker) recordInconclusive(now, startedAt time.Time) {
	if b.isProbe(startedAt) {
		b.probes.nextAt = now
	}
}

// failureStreak is a series of requests that have all failed in the same way while the breaker was
// tripped. A long streak leads to read-only probes.
type failureStreak struct {
	since         time.Time // zero if there is no streak
	verdict       Verdict
	fingerprint   string
	isUnreachable bool // No connection could be made.
}

// extendStreak tracks for how long the probes have failed in the same way, so that a long outage
// need not store each failure. It reports whether f is like the failure before it. A failure that
// may be due to the event or to a rate limit ends the streak.
func (b *circuitBreaker) extendStreak(now time.Time, f *Failure, limit rateLimit) bool {
	streak := &b.probes.streak
	mayBeEventsFault := f.othersSucceededSinceLastFailure || f.CountsAsAttempt() || f.ConnectionLost
	mayBeRateLimit := f.After > 0 || limit.isDetected()
	if !f.breakerTripped || mayBeEventsFault || mayBeRateLimit {
		*streak = failureStreak{}
		return false
	}

	fingerprint := retry.Fingerprint(f.Code, retry.FirstLine(f.Status))
	isSame := !streak.since.IsZero() && f.Verdict == streak.verdict && fingerprint == streak.fingerprint
	if !isSame {
		*streak = failureStreak{
			since:         now,
			verdict:       f.Verdict,
			fingerprint:   fingerprint,
			isUnreachable: f.reachedNoReceiver(),
		}
	}
	return isSame
}
