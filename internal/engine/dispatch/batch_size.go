package dispatch

import (
	"time"
)

const (
	// batchGrowthInterval is how often a reduced batch size grows by a quarter.
	batchGrowthInterval = 30 * time.Second

	// starvationTime outlasts a quota per minute. If a batch is rejected for this long and nothing
	// succeeds, the receiver's limit may count events, and allow fewer than the batch has.
	starvationTime = 70 * time.Second
)

// batchSizer finds a batch size that the receiver accepts. Only a request that may have been too large
// lowers the size. After any other failure, the scheduler splits just the batch that failed.
type batchSizer struct {
	maxSize   int
	size      int
	resizedAt time.Time

	// sizeIsIrrelevant is true if even single events have starved since the last success.
	sizeIsIrrelevant bool
}

func newBatchSizer(maxSize int) batchSizer { return batchSizer{maxSize: maxSize, size: maxSize} }

// shrink sets the size to half of a request that was too large.
func (s *batchSizer) shrink(now time.Time, eventCount int) {
	s.size = min(s.size, (eventCount+1)/2)
	s.resizedAt = now
}

// restore returns to an earlier size, when a single event turns out to have caused the failures.
func (s *batchSizer) restore(earlierSize int) { s.size = min(max(s.size, earlierSize), s.maxSize) }

// recordStarvation adapts the batch size when the receiver has rejected everything for
// starvationTime. The receiver's quota may allow fewer events than a batch has, so the size is
// halved. If even single events are rejected, the size is not the cause, and returns to the
// maximum.
func (s *batchSizer) recordStarvation(now time.Time, eventCount int) {
	if eventCount == 1 && s.size == 1 {
		s.size = s.maxSize
		s.sizeIsIrrelevant = true
	} else if eventCount > 1 && !s.sizeIsIrrelevant {
		s.shrink(now, eventCount)
	}
}

// recordSuccess lets a reduced batch size grow by a quarter, once per batchGrowthInterval. The size
// does not grow while the receiver has a rate limit, because a larger batch might exceed the quota
// again.
func (s *batchSizer) recordSuccess(now time.Time, limit rateLimit) {
	s.sizeIsIrrelevant = false

	mayGrow := !limit.isDetected() && s.size < s.maxSize && now.Sub(s.resizedAt) >= batchGrowthInterval
	if mayGrow {
		s.size = min(s.size+max(s.size/4, 1), s.maxSize)
		s.resizedAt = now
	}
}
