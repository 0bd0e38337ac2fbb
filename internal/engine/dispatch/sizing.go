package dispatch

import "time"

// sizing decides how many events a batch has. Only a call that may have been too large lowers the size;
// any other failure splits just its own batch.
type sizing struct {
	batch     int       // the size that has worked
	resizedAt time.Time // when that last changed
}

// batchGrows is the time without a batch that was too large, after which the size grows by a quarter.
const batchGrows = 30 * time.Second

// shrink halves the size after a call with n events was too large.
func (s *sizing) shrink(now time.Time, n int) {
	s.batch, s.resizedAt = min(s.batch, (n+1)/2), now
}

// grow notes a success.
func (s *sizing) grow(now time.Time, most int) {
	if s.batch < most && now.Sub(s.resizedAt) >= batchGrows {
		s.batch, s.resizedAt = min(s.batch+max(s.batch/4, 1), most), now
	}
}
