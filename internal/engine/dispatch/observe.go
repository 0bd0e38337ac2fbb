package dispatch

import (
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// Attempt tells Settings.Observe how a request has ended for one event.
type Attempt struct {
	Result
	Type      string
	Aggregate outbox.Aggregate
	Dead      bool          // No further attempt follows.
	Next      time.Duration // After a failure, it is the minimum time until the next attempt.
	Probing   bool          // A circuit breaker is tripped.
}

// notifyObserver passes the outcome of a request to Settings.Observe.
func (s *scheduler) notifyObserver(now Now, result Result, out outcome) {
	if s.settings.Observe == nil || result.Verdict == Requeued {
		return
	}

	for _, event := range out.delivered {
		s.settings.Observe(Attempt{Result: result, Type: event.Type, Aggregate: event.Aggregate()})
	}

	for _, f := range out.failed {
		// The retry delay is random. The decision is kept in f, so that the checkpoint stores the
		// same delay that the observer was told.
		f.announced = new(s.settings.Decide(f))
		s.settings.Observe(Attempt{
			Result:    result,
			Type:      f.Event.Type,
			Aggregate: f.Event.Aggregate(),
			Dead:      f.announced.State == parked.Dead,
			Next:      max(f.announced.Delay, s.flow.untilProbe(now.Monotonic)),
			Probing:   f.breakerTripped,
		})
	}
}
