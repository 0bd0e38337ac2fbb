package mqtt

import (
	"sync"
	"time"

	"outlog/internal/engine/dispatch"
)

const (
	// gracePeriod is how long subscribers get to reconnect after an outage.
	gracePeriod = time.Minute
	// maxGracePeriod limits a grace period that further outages prolong, so that the events of an unwatched
	// topic also finish on a bad link.
	maxGracePeriod = 10 * time.Minute
	// graceRetryDelay is the time between two publishes of an event that has no subscriber.
	graceRetryDelay = 2 * time.Second
)

// subscriberGrace is the grace period after an outage, in which an event without a subscriber is published
// again. The broker may have restarted, and forgotten its subscriptions. At other times such a topic is
// simply unwatched. The zero value is ready to use, and it is safe for concurrent use.
type subscriberGrace struct {
	mu         sync.Mutex
	isDown     bool
	start, end time.Time
}

// recordOutage notes that a connection was lost, or could not be made.
func (g *subscriberGrace) recordOutage() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isDown = true
}

// recordConnection begins or prolongs the grace period, if the new connection ends an outage.
func (g *subscriberGrace) recordConnection(now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if !g.isDown {
		return
	}
	g.isDown = false

	if now.After(g.end) {
		g.start = now
	}
	if now.Sub(g.start) < maxGracePeriod {
		g.end = now.Add(gracePeriod)
	}
}

// apply returns the result of a publish, but postpones an event without a subscriber during the grace period.
func (g *subscriberGrace) apply(result dispatch.Result, now time.Time) dispatch.Result {
	g.mu.Lock()
	defer g.mu.Unlock()

	if !result.NoSubscriber || !now.Before(g.end) {
		return result
	}
	return dispatch.Result{Verdict: dispatch.Later, After: graceRetryDelay, Status: "the broker has no subscriber yet"}
}
