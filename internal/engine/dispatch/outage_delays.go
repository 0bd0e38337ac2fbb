package dispatch

import (
	"time"

	"outlog/internal/engine/parked"
)

// outageDelays decides when the events that have met outages among successes return to their first backoff. The delivery of
// one of them suggests that their receiver is repaired.
type outageDelays struct {
	areShort    bool // No delay has grown since they were last shortened.
	shortenedAt time.Time
}

func (d *outageDelays) recordFailure(f *Failure) {
	if f.cause() == parked.Outage && f.lastDelay > 0 {
		d.areShort = false
	}
}

// shouldShorten reports whether the delivery of an event shortens the delays of the others. That reads all long delays,
// so it happens at most as often as the slowest probes.
func (d *outageDelays) shouldShorten(now time.Time, delivered *Event) bool {
	if !delivered.WasInOutage || d.areShort || now.Sub(d.shortenedAt) < maxProbeInterval {
		return false
	}

	d.areShort = true
	d.shortenedAt = now
	return true
}
