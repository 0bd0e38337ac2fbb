package dispatch

import "time"

// sizing decides how many events a batch has. A failure halves the size, and successes let it grow.
//
// A limit of the receiver usually counts calls, so a batch that meets one stays whole. If no retry
// succeeds for longer than most limits last, the cause may be the size or one of the events, and
// refusals halve the size too.
type sizing struct {
	batch     int       // the size that has worked
	resizedAt time.Time // when that last changed
	wholeTill time.Time // a limit halves no batch before then; zero if a retry has succeeded since
	unlimited int       // the size before a limit halved it, or 0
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
		s.wholeTill = time.Time{}
	}
	if s.batch < most && now.Sub(s.resizedAt) >= batchGrows {
		s.batch, s.resizedAt = min(s.batch+max(s.batch/4, 1), most), now
	}
}

// meetLimit notes that a limit has refused a call with n events, which are due again after delay.
func (s *sizing) meetLimit(now time.Time, n int, delay time.Duration) {
	switch {
	case n == 1 && s.unlimited > 0: // the size was not the cause
		s.batch, s.unlimited, s.wholeTill = max(s.batch, s.unlimited), 0, now.Add(delay+staysWholeAgain)
	case n == 1:
	case s.wholeTill.IsZero():
		s.wholeTill = now.Add(delay + staysWhole)
	case !now.Before(s.wholeTill):
		s.unlimited = max(s.unlimited, s.batch)
		s.shrink(now, n)
	}
}
