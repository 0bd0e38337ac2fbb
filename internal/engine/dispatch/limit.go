package dispatch

import (
	"math"
	"time"
)

// limit is what is known about a limit of the receiver. It has three states:
//
//	unknown ── prove ──► proven ── slowDown ──► spacing ── speedUp, until the gap is 0 ──► proven
//
// Both of the latter expire if no new proof comes.
type limit struct {
	code   int           // the status that announces it
	seenAt time.Time     // when that was last proven; zero while it is unknown
	gap    time.Duration // between calls; 0 unless it is spacing them
	passed int           // calls since the gap last grew
}

const (
	limitLasts     = 2 * time.Minute // after its last proof; that outlasts a quota per minute
	limitGaps      = 60              // or so many gaps, because a slow pace has few calls that could renew the proof
	firstGap       = 10 * time.Millisecond
	slowGap        = time.Second
	slower, faster = 1.25, 0.97      // they balance at one refusal in eight calls, which is above ordinary noise
	limitGoneAfter = 3               // successes in a row, after which
	gapHalves      = 5 * time.Second // the gap halves at least so often
)

func (l *limit) isProven() bool { return !l.seenAt.IsZero() }

func (l *limit) spaces() bool { return l.gap > 0 }

// explains reports whether the limit accounts for a failure.
func (l *limit) explains(f *Failure) bool {
	return f.isOverload() && l.isProven() && f.Code == l.code && !l.isHopeless(f)
}

// isHopeless reports whether an event has been refused for too long to blame the limit: its waits have stopped
// growing, and several of those that the receiver names have passed. At a slow pace that is true of any event.
func (l *limit) isHopeless(f *Failure) bool {
	const several = 3
	named := f.After == 0 || (f.eventAtFault && f.FailedAt.Sub(f.failingSince) >= several*f.After)
	return f.lastDelay >= longest && named && l.gap < slowGap
}

// prove notes that a status means a limit: the user has said so, or an event that got it was later accepted.
func (l *limit) prove(now time.Time, code int) { l.code, l.seenAt = code, now }

// slowDown lengthens the gap after a refusal, to no less than least.
func (l *limit) slowDown(least time.Duration) {
	l.gap = min(max(scaled(l.gap, slower), firstGap, least), longest)
	l.passed = 0
}

// speedUp shortens the gap after a success.
func (l *limit) speedUp() {
	l.passed++
	by := faster
	if l.passed > limitGoneAfter {
		by = min(by, max(0.5, math.Exp2(-float64(l.gap)/float64(gapHalves))))
	}
	l.gap = scaled(l.gap, by)
	if l.gap < time.Millisecond {
		l.gap = 0
	}
}

// expire ends a limit whose last proof is long ago. It returns how long until a gap ends, or 0.
func (l *limit) expire(now time.Time) time.Duration {
	left := l.seenAt.Add(max(limitLasts, limitGaps*l.gap)).Sub(now)
	if left <= 0 {
		*l = limit{}
	}
	if !l.spaces() {
		return 0
	}
	return left
}

func scaled(d time.Duration, by float64) time.Duration { return time.Duration(float64(d) * by) }
