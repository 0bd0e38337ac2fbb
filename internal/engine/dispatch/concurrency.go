package dispatch

import (
	"time"
)

// timeoutsPerTrial is the pause between two trials with one request, as a multiple of the timeout.
const timeoutsPerTrial = 20

// timeoutsUntilRestored is how long a lowered limit outlasts the last timeout, as a multiple of the timeout.
const timeoutsUntilRestored = 40

// concurrencyLimit lowers the number of requests in flight when they time out because they wait for
// each other, as at a receiver with one worker or on a slow link. Like TCP's slow start, it then
// begins again with one request, and doubles that while the responses are quick.
//
// A timeout alone shows nothing, because an event may hang or the receiver may be down. The evidence
// is how many requests have succeeded meanwhile, and whether the latency has grown.
type concurrencyLimit struct {
	maxSlots int
	slots    int

	successes     int
	newestSuccess int // the highest request.sequence that has succeeded
	lastLatency   time.Duration
	minLatency    time.Duration // measured again by each success that was alone in flight
	measuredAt    time.Time     // when minLatency was set
	timeout       time.Duration // the duration of the last request that timed out
	timedOutAt    time.Time

	nextTrialAt time.Time
	trialFailed bool // cleared by a success
}

func newConcurrencyLimit(maxSlots int) concurrencyLimit {
	return concurrencyLimit{maxSlots: maxSlots, slots: maxSlots}
}

// reset forgets all but the count of successes, which the requests in flight refer to.
func (l *concurrencyLimit) reset(maxSlots int) {
	*l = concurrencyLimit{maxSlots: maxSlots, slots: maxSlots, successes: l.successes}
}

// lowered returns the number of slots if that is below the configured concurrency, and otherwise 0.
func (l *concurrencyLimit) lowered() int {
	if l.slots == l.maxSlots {
		return 0
	}
	return l.slots
}

// latencyHasGrown reports whether the last success seems to have waited for other requests.
func (l *concurrencyLimit) latencyHasGrown() bool { return l.lastLatency > l.minLatency*3/2 }

// recordSuccess may raise the limit. req has left inFlight already.
func (l *concurrencyLimit) recordSuccess(now time.Time, req *request, inFlight *inFlightSet) {
	l.successes++
	l.newestSuccess = max(l.newestSuccess, req.sequence)
	l.trialFailed = false
	l.lastLatency = max(now.Sub(req.startedAt), time.Millisecond)
	if inFlight.wasAlone(req) || l.minLatency == 0 || l.lastLatency < l.minLatency {
		l.minLatency = l.lastLatency
		l.measuredAt = now
	}

	// Below a third of the timeout, even a serial receiver has time for twice as many requests.
	headroom := int(l.timeout / 3 / l.lastLatency)
	switch {
	case headroom > 0 || !l.latencyHasGrown():
		succeeded := l.successes - req.earlierSuccesses
		l.slots = min(max(l.slots, succeeded*max(headroom, 2)), l.maxSlots)
	case l.lowered() > 0 && now.Sub(l.measuredAt) > timeoutsPerTrial*l.timeout:
		l.slots = 1 // The receiver may now be slower without any queue. One request alone shows that.
	}
}

// restoreIfQuiet ends a lowered limit after a long time without a timeout. Successes alone may never do that,
// because they raise the limit only as far as the load uses it.
func (l *concurrencyLimit) restoreIfQuiet(now time.Time) {
	if now.Sub(l.timedOutAt) > timeoutsUntilRestored*l.timeout {
		l.slots = l.maxSlots
	}
}

// recordTimeout may lower the limit. req has left inFlight already.
func (l *concurrencyLimit) recordTimeout(now time.Time, req *request, inFlight *inFlightSet, isTripped bool) {
	l.timeout = now.Sub(req.startedAt)
	l.timedOutAt = now
	succeeded := l.successes - req.earlierSuccesses
	isQueueing := l.latencyHasGrown() && l.lastLatency > l.timeout/2
	wasFull := inFlight.count()+1 >= l.slots // Retries leave a slot free, and so may probes.

	switch {
	case req.sequence < l.newestSuccess:
		return // It was overtaken, so it did not wait in a queue.
	case isQueueing && (wasFull || isTripped) && 4*succeeded < l.slots:
		l.slots = 1 // Responses are slow and rare, so the receiver has a queue of abandoned requests.
	case !wasFull || succeeded > 0 || now.Before(l.nextTrialAt):
		return // The load has not caused the timeout, or a trial has shown that recently.
	case inFlight.wasAlone(req) && !l.trialFailed:
		// The trial has timed out too, so the load is not the cause. If nothing succeeds until the
		// next trial, that one lasts, so that the receiver can work off the requests that were given up.
		l.slots = l.maxSlots
		l.trialFailed = true
		l.nextTrialAt = now.Add(timeoutsPerTrial * l.timeout)
	default:
		l.slots = 1 // A slow link looks like an outage. A trial with one request tells them apart.
	}
}
