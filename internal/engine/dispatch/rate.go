package dispatch

import (
	"time"
)

// timerSlack is how much lost time a token bucket makes up for, because timers fire late.
const timerSlack = 20 * time.Millisecond

// rateLimiter enforces both Settings.Rate and the interval of the adaptive throttle, with a token bucket
// for each. A request needs one token from each bucket to start. It then pays for all its events, even if
// that overdraws the bucket, so a batch never waits until enough tokens have collected.
//
// The throttle's interval changes with each result, so the caller passes it in.
type rateLimiter struct {
	rate       Rate
	configured tokenBucket
	throttled  tokenBucket
}

func (l *rateLimiter) refill() refillRate {
	if l.rate.PerSecond == 0 {
		return refillRate{}
	}
	return refillRate{interval: time.Duration(float64(time.Second) / l.rate.PerSecond), burst: l.rate.Burst}
}

// allowed returns how many of the wanted requests may start now.
func (l *rateLimiter) allowed(now time.Time, sendInterval time.Duration, wanted int) int {
	byRate := l.configured.available(now, l.refill(), wanted)
	return l.throttled.available(now, refillRate{interval: sendInterval}, byRate)
}

// untilAllowed returns the time until both the configured rate and the throttle's sendInterval
// allow the next request. The result is negative if they allow it already, but never below
// -timerSlack. That lowest value means that neither has held a request back lately.
func (l *rateLimiter) untilAllowed(now time.Time, sendInterval time.Duration) time.Duration {
	wait := -timerSlack
	if refill := l.refill(); refill.interval > 0 {
		wait = max(wait, l.configured.nextTokenAt(now, refill).Sub(now))
	}
	if sendInterval > 0 {
		wait = max(wait, l.throttled.nextTokenAt(now, refillRate{interval: sendInterval}).Sub(now))
	}
	return wait
}

// charge takes the tokens for a request, and returns its cost in tokens of the configured rate.
func (l *rateLimiter) charge(now time.Time, sendInterval time.Duration, eventCount int) (cost int) {
	cost = eventCount
	if l.rate.CountsRequests {
		cost = 1
	}

	l.configured.take(now, l.refill(), cost)
	l.throttled.take(now, refillRate{interval: sendInterval}, 1)
	return cost
}

// refund undoes charge for a request that has not reached the receiver.
func (l *rateLimiter) refund(now time.Time, sendInterval time.Duration, cost int) {
	if cost > 0 {
		l.configured.take(now, l.refill(), -cost)
		l.throttled.take(now, refillRate{interval: sendInterval}, -1)
	}
}

// refundUnsent gives back the tokens for events that a request did not send, and returns the final
// cost of the request.
func (l *rateLimiter) refundUnsent(now time.Time, chargedTokens, sentEvents int) int {
	if chargedTokens <= sentEvents {
		return chargedTokens
	}
	l.configured.take(now, l.refill(), sentEvents-chargedTokens) // A negative count adds tokens.
	return sentEvents
}

// setRate switches to another rate. The remaining burst carries over, unless the receiver has changed.
func (l *rateLimiter) setRate(now time.Time, rate Rate, isNewReceiver bool) {
	before := l.refill()
	l.rate = rate
	after := l.refill()

	if isNewReceiver || before.interval == 0 {
		l.configured = tokenBucket{}
	} else if after.interval != before.interval {
		l.configured.convert(now, before, after)
	}
}

// savedState returns the wall-clock time of the next token, for restore. It is zero without a rate.
func (l *rateLimiter) savedState(now Now) time.Time {
	if l.rate.PerSecond == 0 || l.configured.next.IsZero() {
		return time.Time{}
	}
	return now.toWall(l.configured.next)
}

// restore continues the rate of an earlier run, so that restarts do not exceed it. lastRequestAt is
// when that run last reached the receiver. savedTokenAt is when its next token was due. If
// savedTokenAt is zero, the next request follows one interval after the last.
func (l *rateLimiter) restore(now Now, lastRequestAt, savedTokenAt time.Time, batchSize int) {
	interval := l.refill().interval
	elapsed := max(now.Wall.Sub(lastRequestAt), 0)
	wait := interval - elapsed

	// The saved time may stem from a lower rate. So the wait is at most what one full request costs
	// at the current rate.
	if !savedTokenAt.IsZero() {
		tokensPerRequest := max(batchSize, 1)
		if l.rate.CountsRequests {
			tokensPerRequest = 1
		}
		maxWait := time.Duration(tokensPerRequest)*interval - elapsed
		wait = min(savedTokenAt.Sub(now.Wall), maxWait)
	}
	l.configured = tokenBucket{next: now.Monotonic.Add(wait)}
}

// refillRate says how often a bucket gains a token, and how many it holds. The zero value is unlimited.
type refillRate struct {
	interval time.Duration
	burst    int
}

// timeFor returns how long a number of tokens takes to collect. The cap prevents an overflow.
func (r refillRate) timeFor(tokens int) time.Duration {
	return time.Duration(min(float64(tokens)*float64(r.interval), 1<<60))
}

// tokenBucket stores its level as the time at which the next token is available. The further that time
// is in the past, the more tokens the bucket has.
type tokenBucket struct{ next time.Time }

func (b *tokenBucket) nextTokenAt(now time.Time, refill refillRate) time.Time {
	ifFull := now.Add(-timerSlack - refill.timeFor(max(refill.burst, 1)-1))
	return later(b.next, ifFull)
}

// available returns how many of the wanted tokens the bucket has.
func (b *tokenBucket) available(now time.Time, refill refillRate, wanted int) int {
	if refill.interval == 0 {
		return wanted
	}

	sinceFirstToken := now.Sub(b.nextTokenAt(now, refill))
	if sinceFirstToken < 0 {
		return 0
	}
	return min(wanted, 1+int(sinceFirstToken/refill.interval))
}

// take uses up n tokens. A negative n gives them back.
func (b *tokenBucket) take(now time.Time, refill refillRate, n int) {
	b.next = b.nextTokenAt(now, refill).Add(time.Duration(n) * refill.interval)
}

// convert keeps the number of tokens across a change of rate. It leaves at least one token, so that a
// higher rate applies at once.
func (b *tokenBucket) convert(now time.Time, from, to refillRate) {
	tokens := max(b.available(now, from, max(from.burst, 1)), 1)
	b.next = now.Add(-to.timeFor(tokens - 1))
}
