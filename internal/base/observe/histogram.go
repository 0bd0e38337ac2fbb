package observe

import (
	"sync/atomic"
	"time"
)

// Histogram counts integer observations in fixed buckets. It is safe for concurrent use.
type Histogram struct {
	scale  float64        // The factor that converts an observation to the unit of a Snapshot.
	bounds []int64        // The inclusive upper bounds of the buckets, in ascending order.
	counts []atomic.Int64 // The last bucket is for values above all bounds.
	sum    atomic.Int64
}

// Snapshot is the state of a Histogram at one moment. If Observe runs concurrently,
// Sum and Count may differ by one observation.
type Snapshot struct {
	Count   uint64
	Sum     float64
	Buckets map[float64]uint64 // for each upper bound, the number of observations at or below it
}

// NewDurationHistogram returns a histogram with buckets from 100 µs to an hour. It observes
// nanoseconds, and its Snapshot is in seconds.
func NewDurationHistogram() *Histogram {
	const ms = int64(time.Millisecond)
	return newHistogram(1/float64(time.Second),
		ms/10, ms/4, ms/2, ms, 5*ms/2, 5*ms, 10*ms, 25*ms, 50*ms, 100*ms, 250*ms, 500*ms,
		1000*ms, 2500*ms, 5000*ms, 10_000*ms, 60_000*ms, 600_000*ms, 3_600_000*ms)
}

// NewSizeHistogram returns a histogram for batch sizes, with buckets from 1 to 1024.
func NewSizeHistogram() *Histogram {
	return newHistogram(1, 1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024)
}

func newHistogram(scale float64, bounds ...int64) *Histogram {
	return &Histogram{scale: scale, bounds: bounds, counts: make([]atomic.Int64, len(bounds)+1)}
}

// Observe records v. A negative value counts as 0, because a duration can be negative after the
// clock was set back.
func (h *Histogram) Observe(v int64) {
	v = max(v, 0)
	bucket := 0
	for bucket < len(h.bounds) && v > h.bounds[bucket] {
		bucket++
	}

	h.counts[bucket].Add(1)
	h.sum.Add(v)
}

// Snapshot returns the observations so far, with cumulative bucket counts.
func (h *Histogram) Snapshot() Snapshot {
	s := Snapshot{
		Buckets: make(map[float64]uint64, len(h.bounds)),
		Sum:     float64(h.sum.Load()) * h.scale,
	}
	for i := range h.counts {
		s.Count += uint64(h.counts[i].Load())
		if i < len(h.bounds) {
			s.Buckets[float64(h.bounds[i])*h.scale] = s.Count
		}
	}
	return s
}
