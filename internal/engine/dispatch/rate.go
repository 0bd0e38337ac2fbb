package dispatch

import "time"

// rateSlack is how much lost time a spacer makes up for, because timers fire late.
const rateSlack = 20 * time.Millisecond

// spacer is a bucket of tokens, kept as the time at which its next token is there. A call needs one
// token to begin, and then pays for all its events, so a batch never waits to be filled or emptied.
// A window has one for its rate, and one for the gap of its pace.
type spacer struct{ next time.Time }

// bucket says how fast a spacer fills, and how many tokens it holds. The zero value sets no limit.
type bucket struct {
	interval time.Duration
	size     int
}

// due returns when the next token is there. Tokens beyond the bucket's size are lost.
func (s spacer) due(now time.Time, b bucket) time.Time {
	saved := time.Duration(min(float64(max(b.size, 1)-1)*float64(b.interval), 1<<60))
	return later(s.next, now.Add(-rateSlack-saved))
}

// tokens returns how many tokens are there, at most most.
func (s spacer) tokens(now time.Time, b bucket, most int) int {
	late := now.Sub(s.due(now, b))
	switch {
	case b.interval == 0:
		return most
	case late < 0:
		return 0
	}
	return min(most, 1+int(late/b.interval))
}

// take uses up n tokens. A negative n gives them back.
func (s *spacer) take(now time.Time, b bucket, n int) {
	s.next = s.due(now, b).Add(time.Duration(n) * b.interval)
}

// convert keeps the tokens for another rate, and at least one, so that a higher rate applies at once.
func (s *spacer) convert(now time.Time, from, to bucket) {
	left := max(s.tokens(now, from, max(from.size, 1)), 1)
	s.next = now.Add(-time.Duration(min(float64(left-1)*float64(to.interval), 1<<60)))
}

// rateBucket returns the bucket of Settings.Rate.
func (w *scheduler) rateBucket() bucket {
	if w.Rate.PerSecond == 0 {
		return bucket{}
	}
	return bucket{time.Duration(float64(time.Second) / w.Rate.PerSecond), w.Rate.Burst}
}

// gapBucket returns the bucket of the pace. Probes have their own times.
func (w *scheduler) gapBucket() bucket {
	if w.pace.IsTripped() {
		return bucket{}
	}
	return bucket{interval: w.pace.limit.gap}
}

// allowedCalls returns how many calls the rate and the pace allow to begin now, at most most.
func (w *scheduler) allowedCalls(now time.Time, most int) int {
	return w.gap.tokens(now, w.gapBucket(), w.rate.tokens(now, w.rateBucket(), most))
}

// untilAllowed returns how long the rate and the pace hold the next call back. It is negative if they do not.
func (w *scheduler) untilAllowed(now time.Time) time.Duration {
	wait := -rateSlack
	if b := w.rateBucket(); b.interval > 0 {
		wait = max(wait, w.rate.due(now, b).Sub(now))
	}
	if b := w.gapBucket(); b.interval > 0 {
		wait = max(wait, w.gap.due(now, b).Sub(now))
	}
	return wait
}

// charge takes the tokens of a call that begins.
func (w *scheduler) charge(now time.Time, c *request) {
	c.cost = len(c.entries)
	if w.Rate.CountsRequests {
		c.cost = 1
	}
	w.rate.take(now, w.rateBucket(), c.cost)
	w.gap.take(now, bucket{interval: w.pace.limit.gap}, 1)
}

// refund returns the tokens of a call that has reached no receiver.
func (w *scheduler) refund(now time.Time, c *request) {
	if c.cost > 0 {
		w.rate.take(now, w.rateBucket(), -c.cost)
		w.gap.take(now, w.gapBucket(), -1)
	}
}

// refundUnsent returns the tokens of the events that a call has left for a later one.
func (w *scheduler) refundUnsent(now time.Time, c *request, sent int) {
	if c.cost > sent {
		w.rate.take(now, w.rateBucket(), sent-c.cost)
		c.cost = sent
	}
}

// resumeRate continues the rate of an earlier run, whose last call reached the receiver at reached. next is what
// nextToken has said then. The rate may have changed, so at worst that call was full, and emptied the bucket.
func (w *scheduler) resumeRate(now Now, reached, next time.Time) {
	interval, ago := w.rateBucket().interval, max(now.Wall.Sub(reached), 0)
	wait := interval - ago
	if !next.IsZero() {
		if !w.Rate.CountsRequests {
			wait = time.Duration(max(w.Batch, 1))*interval - ago
		}
		wait = min(wait, next.Sub(now.Wall))
	}
	w.rate.next = now.Monotonic.Add(wait)
}

// nextToken returns the state of the rate's bucket by the store's clock, or the zero time if there is none.
func (w *scheduler) nextToken(now Now) time.Time {
	if w.Rate.PerSecond == 0 || w.rate.next.IsZero() {
		return time.Time{}
	}
	return now.Wall.Add(w.rate.next.Sub(now.Monotonic))
}
