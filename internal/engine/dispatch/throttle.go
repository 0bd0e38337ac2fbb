package dispatch

import (
	"math"
	"time"
)

const (
	// A detected rate limit expires if it is not confirmed for limitLifetime, which outlasts a quota
	// per minute. A slow consumer has few requests that could confirm it, so it also lasts at least
	// limitLifetimeIntervals send intervals.
	limitLifetime          = 2 * time.Minute
	limitLifetimeIntervals = 60

	initialSendInterval = 10 * time.Millisecond
	slowSendInterval    = time.Second
	maxSendInterval     = 10 * time.Second

	// These factors balance when one request in eight is rejected, which is above ordinary noise.
	slowDownFactor = 1.25
	speedUpFactor  = 0.97

	// After more than fastRecoveryAfter successes in a row, the limit was probably lifted. The interval
	// then halves at least once per fastRecoveryHalfLife.
	fastRecoveryAfter    = 3
	fastRecoveryHalfLife = 5 * time.Second
)

// adaptiveThrottle slows a consumer down to the rate limit of its receiver. It detects a limit when the
// receiver accepts an event that it has rejected before, because an invalid event is never accepted.
// Each further rejection then lengthens the interval between requests, and each success shortens it.
type adaptiveThrottle struct {
	limit          rateLimit
	successesInRow int
	meter          rateMeter
}

// rateLimit is what the throttle has learned about the receiver. The zero value means no limit.
type rateLimit struct {
	code         int // the status with which the receiver rejects requests above the limit
	confirmedAt  time.Time
	sendInterval time.Duration // 0 while the consumer stays below the limit by itself
}

func (l rateLimit) isDetected() bool { return !l.confirmedAt.IsZero() }

func (l rateLimit) isThrottling() bool { return l.sendInterval > 0 }

// explains reports whether the rate limit is the likely cause of a failure.
func (l rateLimit) explains(f *Failure) bool {
	return f.isOverload() && l.isDetected() && f.Code == l.code && !l.isRejectedTooLong(f)
}

// isRejectedTooLong reports whether an event has failed for so long that the event itself must be the
// cause, and not the rate limit.
func (l rateLimit) isRejectedTooLong(f *Failure) bool {
	const retryAftersToWait = 3

	if l.sendInterval >= slowSendInterval {
		return false // At such a low rate, valid events wait long too.
	}
	if f.lastDelay < maxOverloadRetryDelay {
		return false // The event's retry delay is still growing.
	}
	// Without a Retry-After, it is enough that the event has reached the longest retry delay.
	if f.After == 0 {
		return true
	}

	// A long Retry-After reaches that delay at once. So the event must also have failed for several
	// times the Retry-After, while other events have succeeded.
	timeFailing := f.PreviousFailureAt.Sub(f.failingSince)
	return f.othersSucceededSinceLastFailure && timeFailing >= retryAftersToWait*f.After
}

// confirmLimit records that the receiver reports a rate limit with this status.
func (t *adaptiveThrottle) confirmLimit(now time.Time, code int) {
	t.limit.code = code
	t.limit.confirmedAt = now
}

func (t *adaptiveThrottle) slowDown(minInterval time.Duration) {
	interval := max(scaled(t.limit.sendInterval, slowDownFactor), initialSendInterval, minInterval)
	t.limit.sendInterval = min(interval, maxSendInterval)
	t.successesInRow = 0
}

// recordSuccess shortens the interval between requests by 3%. After several successes in a row, the
// limit was probably lifted. A long interval then shrinks faster, so that it halves about once per
// fastRecoveryHalfLife. A single success never takes off more than half.
func (t *adaptiveThrottle) recordSuccess() {
	t.meter.recordSuccess()
	t.successesInRow++

	factor := speedUpFactor
	if t.successesInRow > fastRecoveryAfter {
		halfLives := float64(t.limit.sendInterval) / float64(fastRecoveryHalfLife)
		factor = min(factor, max(0.5, math.Exp2(-halfLives)))
	}

	t.limit.sendInterval = scaled(t.limit.sendInterval, factor)
	if t.limit.sendInterval < time.Millisecond {
		t.limit.sendInterval = 0
	}
}

// expire forgets a limit that was last confirmed long ago. If the throttle is still slowing the consumer
// down, it returns the time until the limit expires, and otherwise 0.
func (t *adaptiveThrottle) expire(now time.Time) time.Duration {
	lifetime := max(limitLifetime, limitLifetimeIntervals*t.limit.sendInterval)
	remaining := t.limit.confirmedAt.Add(lifetime).Sub(now)
	if remaining <= 0 {
		t.reset()
	}

	if !t.limit.isThrottling() {
		return 0
	}
	return remaining
}

func (t *adaptiveThrottle) reset() {
	t.limit = rateLimit{}
	t.successesInRow = 0
	t.meter.interrupt()
}

func scaled(d time.Duration, factor float64) time.Duration { return time.Duration(float64(d) * factor) }

// A measurement needs this many successes and this much time to give a result.
const (
	minMeasuredRequests = 5
	minMeasuredTime     = 2 * time.Second
)

// rateMeter measures the receiver's rate limit, so that `outlog status` can suggest a value for the
// setting rate. The throttle does not use the result. The meter counts the successes between two moments
// at which the limit was hit, because the receiver's burst is used up at both.
type rateMeter struct {
	startedAt time.Time // zero between measurements
	successes int

	perSecond  float64 // the latest result, or 0
	measuredAt time.Time
}

func (m *rateMeter) recordSuccess() { m.successes++ }

// recordLimitHit updates the estimate of the receiver's rate limit: the successes per second since
// the limit was first hit. Call it for the first rejection of each series.
func (m *rateMeter) recordLimitHit(now time.Time) {
	if m.startedAt.IsZero() {
		m.startedAt = now
		m.successes = 0
	}

	elapsed := now.Sub(m.startedAt)
	if m.successes >= minMeasuredRequests && elapsed >= minMeasuredTime {
		m.perSecond = float64(m.successes) / elapsed.Seconds()
		m.measuredAt = now
	}
}

// interrupt abandons a measurement, because something other than the limit has held requests back.
func (m *rateMeter) interrupt() { m.startedAt = time.Time{} }
