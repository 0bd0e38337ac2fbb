package dispatch

import "time"

// sizing decides how many events a batch has. A failure halves the size, and successes let it grow.
//
// A limit of the receiver usually counts calls, so a batch that meets one stays whole. If no retry
// succeeds for longer than most limits last, the cause may be the size or one of the events, and
// refusals halve the size too. Once a single event is refused, the size was not the cause.
// Untried events then get their size back, and retries go one by one until one succeeds, so that no
// event waits for ever in the batch of another.
type sizing struct {
	batch     int       // the size that has worked
	resizedAt time.Time // when that last changed
	wholeTill time.Time // a limit halves no batch before then; zero if a retry has succeeded since
	unlimited int       // the size before a limit halved it, or 0
	retryMost int       // a lower size for retries, or 0
}

const (
	// batchGrows is the time without a failed batch after which the size grows by a quarter.
	batchGrows = 30 * time.Second
	// staysWhole is how long refused batches stay whole after their first retry is due, and
	// staysWholeAgain how long they do once a single event was refused as well.
	staysWhole, staysWholeAgain = limitLasts + longestGap, 10 * time.Minute
)

// shrink halves the size after a call with n events has failed.
func (s *sizing) shrink(now time.Time, n int) {
	s.batch, s.resizedAt = min(s.batch, (n+1)/2), now
}

// grow notes a success. retried says that one of its events had failed before.
func (s *sizing) grow(now time.Time, most int, retried bool) {
	if retried {
		if s.wholeTill, s.retryMost = (time.Time{}), 2*s.retryMost; s.retryMost >= most {
			s.retryMost = 0
		}
	}
	if s.batch < most && now.Sub(s.resizedAt) >= batchGrows {
		s.batch, s.resizedAt = min(s.batch+max(s.batch/4, 1), most), now
	}
}

// meetLimit notes that a limit has refused a call with n events, which are due again after delay.
func (s *sizing) meetLimit(now time.Time, n int, delay time.Duration) {
	switch {
	case n == 1 && s.unlimited > 0:
		s.batch, s.unlimited, s.retryMost = max(s.batch, s.unlimited), 0, 1
		s.wholeTill = now.Add(delay + staysWholeAgain)
	case n == 1:
	case s.wholeTill.IsZero():
		s.wholeTill = now.Add(delay + staysWhole)
	case !now.Before(s.wholeTill):
		s.unlimited = max(s.unlimited, s.batch)
		s.shrink(now, n)
	}
}
