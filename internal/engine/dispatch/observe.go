package dispatch

import (
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// Attempt is how a call has ended for one event.
type Attempt struct {
	Result
	Type      string
	Aggregate outbox.Aggregate
	Dead      bool          // no attempt follows
	Next      time.Duration // until the next attempt after a failure, at least
	Probing   bool          // the whole consumer backs off
}

// observe passes the outcome of a call to Settings.Observe.
func (w *scheduler) observe(now Now, r Result, o outcome) {
	if w.Observe == nil || r.Verdict == Requeued {
		return
	}
	for _, e := range o.sent {
		w.Observe(Attempt{Result: r, Type: e.Type, Aggregate: e.Aggregate()})
	}
	for _, f := range o.failed {
		f.announced = new(w.Decide(f))
		w.Observe(Attempt{Result: r, Type: f.Event.Type, Aggregate: f.Event.Aggregate(),
			Dead: f.announced.State == parked.Dead, Next: max(f.announced.Delay, w.pace.wait(now.Monotonic, false)), Probing: f.breakerTripped})
	}
}
