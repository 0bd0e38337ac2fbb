package dispatch

import "time"

// sizing decides how many events a batch has. Only a call that may have been too large lowers the size;
// any other failure splits just its own batch.
type sizing struct {
	batch     int       // the size that has worked
	resizedAt time.Time // when that last changed
	anySize   bool      // since the last success, starve has found that single events are refused too
}

const (
	// batchGrows is the time without a batch that was too large, after which the size grows by a quarter.
	batchGrows = 30 * time.Second
	// starvesAfter outlasts a quota per minute. If a batch is refused for so long and nothing succeeds, the
	// limit may count events, and allow fewer than the batch has.
	starvesAfter = 70 * time.Second
)

// shrink halves the size after a call with n events was too large.
func (s *sizing) shrink(now time.Time, n int) {
	s.batch, s.resizedAt = min(s.batch, (n+1)/2), now
}

// starve notes a call with n events that is still refused after starvesAfter. most is the configured size.
func (s *sizing) starve(now time.Time, n, most int) {
	if n == 1 && s.batch == 1 {
		s.batch, s.anySize = most, true
	} else if n > 1 && !s.anySize {
		s.shrink(now, n)
	}
}

// grow notes a success.
func (s *sizing) grow(now time.Time, most int) {
	if s.batch < most && now.Sub(s.resizedAt) >= batchGrows {
		s.batch, s.resizedAt = min(s.batch+max(s.batch/4, 1), most), now
	}
}
