package dispatch

import (
	"time"
)

// FlowControl decides when a consumer backs off or slows down. It classifies each failure
// (classify.go), and passes it to a circuit breaker (breaker.go) and an adaptive throttle
// (throttle.go). testdata has a transcript for each rule.
//
// The zero value is ready to use. It is not safe for concurrent use, and the caller passes the time.
type FlowControl struct {
	breaker  circuitBreaker
	throttle adaptiveThrottle

	lastSuccessStart time.Time // a wall-clock time, like the failure times that it is compared with
	lastWasOverload  bool
	lastOverloadCode int
}

// newFlowControl returns the flow control of a dispatcher. singleRun says that each event is sent
// only once.
func newFlowControl(singleRun bool, lastSuccessStart time.Time) FlowControl {
	return FlowControl{breaker: circuitBreaker{singleRun: singleRun}, lastSuccessStart: lastSuccessStart}
}

func newTenantFlowControl() FlowControl {
	return FlowControl{breaker: circuitBreaker{isForTenant: true}}
}

// SetLastSuccessStart restores when the last successful request of an earlier run began.
func (c *FlowControl) SetLastSuccessStart(at time.Time) { c.lastSuccessStart = at }

// IsTripped reports whether the circuit breaker allows only probes.
func (c *FlowControl) IsTripped() bool { return c.breaker.isTripped() }

func (c *FlowControl) limit() rateLimit { return c.throttle.limit }

// sendInterval returns the throttle's minimum time between requests. It does not apply to probes, which
// have their own schedule.
func (c *FlowControl) sendInterval() time.Duration {
	if c.IsTripped() {
		return 0
	}
	return c.limit().sendInterval
}

// RecordSuccess closes the breaker and speeds the throttle up. It reports whether an outage has ended.
func (c *FlowControl) RecordSuccess(now Now, startedAt time.Time) (recovered bool) {
	recovered = c.IsTripped() || c.breaker.hasManyFailures()

	c.lastSuccessStart = later(c.lastSuccessStart, now.toWall(startedAt))
	c.lastWasOverload = false
	c.throttle.recordSuccess()
	c.breaker.recordSuccess()
	return recovered
}

// RecordFailure passes a classified failure to the throttle and the breaker.
func (c *FlowControl) RecordFailure(now time.Time, f *Failure) {
	c.updateThrottle(now, f)
	c.updateBreaker(now, f)
}

// updateThrottle passes a classified failure to the adaptive throttle, which may slow down.
func (c *FlowControl) updateThrottle(now time.Time, f *Failure) {
	isFirstOfSeries := !c.lastWasOverload
	c.lastWasOverload = f.isOverload()
	if f.isOverload() {
		c.lastOverloadCode = f.Code
	}

	if f.Verdict == RateLimited && f.rateLimited {
		c.throttle.confirmLimit(now, f.Code)
	}
	if f.increasesInterval {
		c.throttle.slowDown(c.breaker.overloadProbeInterval)
	}

	// The meter estimates the receiver's limit from the successes between one series of rejections
	// and the next. An outage would distort that estimate.
	if isFirstOfSeries && f.rateLimited && c.limit().isThrottling() {
		c.throttle.meter.recordLimitHit(now)
	} else if f.blame == blameConnection {
		c.throttle.meter.interrupt()
	}
}

// updateBreaker passes a classified failure to the circuit breaker, and records in f whether the
// breaker now holds the event back.
func (c *FlowControl) updateBreaker(now time.Time, f *Failure) {
	if f.blame == ignoredByBreaker {
		// If this was a probe, it has not shown whether the receiver is back. So the next probe may
		// go at once, except after an overload response.
		if !f.isOverload() {
			c.breaker.recordInconclusive(now, f.StartedAt)
		}
		return
	}

	c.breaker.recordFailure(now, f, c.limit())
	if c.IsTripped() {
		f.breakerTripped = true
	}
}

// RecordIdle is called when nothing is left to send. The events that tripped the breaker are then dead
// or discarded, so it closes as soon as a probe would be due.
func (c *FlowControl) RecordIdle(now time.Time) {
	c.throttle.meter.interrupt()
	if c.IsTripped() && c.untilProbe(now) <= 0 {
		c.breaker.closeAndForgetFailures()
	}
}

// Reset closes the breaker and forgets the rate limit, as when an operator resumes the consumer. The
// breaker keeps its count of failures, so resuming too early costs the events no attempts.
func (c *FlowControl) Reset() {
	c.throttle.reset()
	c.breaker.closeOnRequest()
}

// RecordProbe schedules the next probe, when one has just begun. sentOldest says that this probe has
// the event that was due the longest. RecordProbe does nothing while the breaker is closed.
func (c *FlowControl) RecordProbe(now time.Time, sentOldest bool) {
	if c.IsTripped() {
		c.breaker.scheduleNextProbe(now, c.lastWasOverload, c.limit())
		c.breaker.alternateProbe(sentOldest)
	}
}

// NextProbeIsUntried reports whether the next probe should send an event that has never failed.
func (c *FlowControl) NextProbeIsUntried() bool { return c.breaker.probes.nextIsUntried }

// UntilScheduledProbe returns the time until the next probe, without regard to a Retry-After. It returns
// 0 while the breaker is closed.
func (c *FlowControl) UntilScheduledProbe(now time.Time) time.Duration {
	if !c.IsTripped() {
		return 0
	}
	return c.breaker.probes.nextAt.Sub(now)
}

// untilProbe is like UntilScheduledProbe, but also waits for the end of a Retry-After.
func (c *FlowControl) untilProbe(now time.Time) time.Duration {
	wait := c.UntilScheduledProbe(now)
	if c.breaker.state == breakerOpen {
		return max(wait, c.breaker.probes.openUntil.Sub(now))
	}
	return wait
}

// untilUntriedProbe is untilProbe for an untried event, which may go early.
func (c *FlowControl) untilUntriedProbe(now time.Time) time.Duration {
	if c.breaker.allowsEarlyProbe(c.limit()) {
		return c.UntilScheduledProbe(now)
	}
	return c.untilProbe(now)
}

// FlowState is a snapshot of a FlowControl, for operators.
type FlowState struct {
	// These are zero while the circuit breaker is closed.
	TrippedAt   time.Time
	NextProbeAt time.Time
	Reason      string
	Overloaded  bool // The last request got an overload response.

	SendInterval time.Duration // 0 unless the throttle slows the consumer down
}

func (s FlowState) isBackingOff() bool { return s.SendInterval > 0 || !s.TrippedAt.IsZero() }

// State returns a snapshot.
func (c *FlowControl) State() FlowState {
	interval := c.limit().sendInterval

	// A tripped breaker sends only probes, which may be further apart than the throttle requires.
	if c.limit().isThrottling() && c.IsTripped() {
		interval = max(interval, c.breaker.overloadProbeInterval)
	}

	probes := &c.breaker.probes
	return FlowState{
		TrippedAt:    probes.trippedAt,
		NextProbeAt:  later(probes.nextAt, probes.openUntil),
		Reason:       probes.reason,
		Overloaded:   c.IsTripped() && c.lastWasOverload,
		SendInterval: interval,
	}
}
