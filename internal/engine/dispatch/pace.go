package dispatch

import (
	"math"
	"time"

	"outlog/internal/base/retry"
	"outlog/outbox"
)

// A consumer backs off as a whole when its failures are not the fault of single events:
//
//	cause                                    gap between probes
//	an outage                                100 ms, growing to 30 s
//	a limit: 8 aggregates refused in a row   1 s, growing to 10 s
//	a storm: 20 aggregates failed in a row   50 ms, growing to 5 s; 250 ms at most while events are untried
//
// It then makes one call at a time, a probe. A success ends the probing, and so does having nothing
// left to do. After a limit the gap between calls remains: each refusal makes it half as long again,
// and it halves every 3 s while calls succeed.
//
// Many hopeless events look like a limit, so a limit is tested: right after an event's own refusal,
// an untried event is sent, which a limit would refuse too. If that succeeds several times and no
// retry does, the limit is refuted. Until a retry succeeds, refused retries then weigh nothing, and no
// gap outlasts a success.
//
// During a limit, refusals count no attempt. During a storm no failure does, unless the event fails again
// although another call has succeeded since its last failure: that failure is the event's own.

// stormAfter is how many aggregates must fail in a row, with no success between them.
const stormAfter = 20

// A limit is assumed once the refusals in a row weigh limitAfter. An event's own refusal weighs 1.
const limitAfter, refusalWeight = 24, 3

// A limit is refuted after so many tests have succeeded. After one that fails, the next waits.
const refutedAfter, testAgainAfter = 3, 15 * time.Second

// The gap between calls after a limit.
const (
	firstGap, longestGap = time.Second, 10 * time.Second
	shortestGap          = 2 * time.Millisecond // below it, the limit is forgotten,
	limitLasts           = time.Minute          // and so long after the last refusal
	gapHalves            = 3 * time.Second
	probeAfter           = 3 // refusals in a row, after which probing begins again
)

// cadence is the gap between probes: a share of the time that has passed, within bounds.
type cadence struct{ share, least, most time.Duration }

var (
	inOutage = cadence{2, 100 * time.Millisecond, 30 * time.Second}
	inStorm  = cadence{100, 50 * time.Millisecond, 5 * time.Second}
	atLimit  = cadence{1, firstGap, longestGap} // Pace.gap applies
)

// untriedGap bounds the gap in a storm while probes find untried events, which may be good ones.
const untriedGap = 250 * time.Millisecond

// Pace decides when a consumer backs off or slows down. It reads no clock, and serves one goroutine.
type Pace struct {
	Once     bool      // each event gets one call, so only a limit leads to probes; a storm still excuses failures
	ProvenAt time.Time // when the last successful call began, by the store's clock

	cadence cadence // zero unless the consumer probes
	reason  string
	began   time.Time // when the probing began
	until   time.Time // of the next probe
	newest  bool      // the next probe takes an untried event

	storm  bool // no call has succeeded since a storm began
	failed map[outbox.Aggregate]struct{}

	gap      time.Duration // between calls after a limit, otherwise 0
	refused  map[outbox.Aggregate]struct{}
	weight   int // of the refusals in a row
	inRow    int // their number, since there is a gap
	slowedAt time.Time
	paceAt   time.Time // when the gap last changed
	testAt   time.Time // of the last test of the limit; zero if that has succeeded
	doubts   int       // tests that have succeeded since a retry did

	unavailable bool      // the last events to be parked got 503
	passedAt    time.Time // when a retry last succeeded after that
}

// PaceState is what people are told about a Pace.
type PaceState struct {
	Since, NextProbe time.Time // zero unless the consumer probes
	Reason           string
	Gap              time.Duration // between calls, after a limit
}

// State returns the pace's state.
func (p *Pace) State() PaceState {
	if !p.Probing() {
		return PaceState{Gap: p.gap}
	}
	return PaceState{p.began, p.until, p.reason, p.gap}
}

// Probing reports whether the consumer makes one call at a time.
func (p *Pace) Probing() bool { return p.cadence != cadence{} }

// Newest reports whether the next probe should take an untried event.
func (p *Pace) Newest() bool { return p.newest }

// Left returns how long the next probe has to wait.
func (p *Pace) Left(now time.Time) time.Duration {
	if !p.Probing() {
		return 0
	}
	return p.until.Sub(now)
}

func (p *Pace) probeGap(now time.Time) time.Duration {
	if p.cadence == atLimit {
		return p.gap
	}
	return max(min(max(now.Sub(p.began)/p.cadence.share, p.cadence.least), p.cadence.most), p.gap)
}

// Probed schedules the probe after the one that has just begun. oldest says that this one took the
// event that had been due the longest.
func (p *Pace) Probed(now time.Time, oldest bool) {
	if !p.Probing() {
		return
	}
	gap := p.probeGap(now)
	if p.cadence == inStorm && !(oldest && p.newest) {
		gap = min(gap, untriedGap)
	}
	p.newest, p.until = oldest || !p.newest, now.Add(gap)
}

// begin starts probing, or changes its cadence.
func (p *Pace) begin(now time.Time, reason string, c cadence) {
	if p.cadence == c || p.Once && c != atLimit {
		return
	}
	if !p.Probing() {
		p.began, p.newest = now, true
	}
	p.cadence, p.reason = c, reason
	p.until = now.Add(p.probeGap(now))
}

// limitsCalls reports whether a result asks for fewer calls, and not for smaller ones. 503 can mean
// either, so it counts once a limit is assumed, or after a retry has shown that it passes by itself.
func (p *Pace) limitsCalls(now time.Time, r Result) bool {
	return r.Verdict == Throttled || r.tooMany() || r.unavailable() && (p.gap > 0 || now.Sub(p.passedAt) < limitLasts)
}

// Weigh decides whether a failure is the event's own, and whether it is excused.
func (p *Pace) Weigh(f *Failure) {
	f.own = !f.FailedAt.IsZero() && p.ProvenAt.After(f.FailedAt)
	if f.Shared && f.own && f.Verdict == Outage { // the connection works for other events
		f.Verdict = Failed
	}
	f.excused = f.Verdict == Failed && (p.storm && !f.own || f.Busy && p.gap > 0)
}

// Fail notes a failure that was weighed, and backs off if that is due.
func (p *Pace) Fail(now time.Time, f *Failure) {
	if p.unavailable = f.unavailable(); f.limited() && p.refuse(now, f) {
		return
	}
	switch {
	case f.Verdict == Trouble, f.IsOutage() && !f.own:
		p.begin(now, "outage: "+retry.FirstLine(f.Status), inOutage)
	case f.Verdict == Throttled:
	case f.own || f.Verdict != Failed && f.Verdict != Abandoned: // it says nothing about other events
		p.ProbeAgain(now, f.Began)
	default:
		p.eventFailed(now, f)
	}
}

// refuse notes a call that may have met a limit, and reports whether the consumer assumes one.
func (p *Pace) refuse(now time.Time, f *Failure) bool {
	if p.doubts >= refutedAfter && !f.FailedAt.IsZero() {
		return false
	}
	if p.gap == 0 {
		if _, seen := p.refused[f.Event.Aggregate()]; !seen {
			p.refused = with(p.refused, f.Event.Aggregate())
			if p.weight++; !f.own {
				p.weight += refusalWeight - 1
			}
		}
		if p.weight < limitAfter && !(p.Probing() && f.Verdict == Throttled) {
			return false
		}
		p.gap, p.inRow, p.slowedAt, p.paceAt = firstGap, probeAfter, now, now
	} else if f.Began.After(p.slowedAt) { // else the gap has grown for its round already
		if p.inRow++; !f.own || p.inRow > 1 {
			p.gap, p.slowedAt, p.paceAt = min(p.gap*3/2, longestGap), now, now
		}
	}
	test := f.own && now.Sub(p.testAt) >= testAgainAfter
	if p.inRow >= probeAfter || test {
		p.begin(now, "the receiver is overloaded: "+retry.FirstLine(f.Status), atLimit)
	}
	if test {
		p.testAt, p.until, p.newest = now, now, true
	}
	return true
}

func with(set map[outbox.Aggregate]struct{}, a outbox.Aggregate) map[outbox.Aggregate]struct{} {
	if set == nil {
		set = map[outbox.Aggregate]struct{}{}
	}
	set[a] = struct{}{}
	return set
}

// ProbeAgain allows the next probe at once, if a call that proved nothing was a probe.
func (p *Pace) ProbeAgain(now, began time.Time) {
	if p.Probing() && !began.Before(p.began) {
		p.until = now
	}
}

// eventFailed notes a plain failure. It shows that the receiver is reachable, but may be part
// of a storm.
func (p *Pace) eventFailed(now time.Time, f *Failure) {
	if !p.storm {
		p.failed = with(p.failed, f.Event.Aggregate())
		p.storm = len(p.failed) >= stormAfter
	}
	if !f.Busy {
		p.recover(now, f.Began)
	}
	switch {
	case p.Probing() && f.Began.Before(p.began): // older news than the back-off
	case p.storm:
		p.begin(now, "events of many aggregates fail in a row", inStorm)
	default:
		p.cadence = cadence{}
	}
}

// recover shortens the gap after a call that has met no limit.
func (p *Pace) recover(now, began time.Time) {
	if p.gap > 0 && began.Before(p.slowedAt) {
		return
	}
	clear(p.refused)
	p.weight, p.inRow = 0, 0
	share := max(0.5, math.Exp2(-float64(now.Sub(p.paceAt))/float64(gapHalves)))
	if p.gap, p.paceAt = time.Duration(float64(p.gap)*share), now; p.gap < shortestGap {
		p.gap = 0
	}
}

// Succeed notes a call that began at the given time and succeeded, and reports whether that ends a
// back-off. retried says that one of its events had failed before. A call that began before an outage
// or a limit did says nothing about it.
func (p *Pace) Succeed(now Now, began time.Time, retried bool) (recovered bool) {
	if p.Probing() && p.cadence != inStorm && began.Before(p.began) {
		return false
	}
	if retried {
		if p.doubts = 0; p.unavailable {
			p.unavailable, p.passedAt = false, now.At
		}
	} else if since := began.Sub(p.testAt); since >= 0 && since < p.gap/4 {
		p.doubts, p.testAt = p.doubts+1, time.Time{}
	}
	recovered = p.storm || p.Probing()
	unsure := p.cadence == atLimit && !retried && p.inRow > 0 // the next probe takes a retry
	clear(p.failed)
	p.storm, p.ProvenAt = false, now.Stored.Add(began.Sub(now.At))
	switch p.recover(now.At, began); {
	case p.doubts >= refutedAfter:
		p.Release()
	case unsure:
		return false
	}
	p.cadence = cadence{}
	return recovered
}

// Idle ends the back-off when nothing is left that could succeed, because the events that failed
// are dead.
func (p *Pace) Idle(now time.Time) {
	if p.Probing() && p.Left(now) <= 0 {
		p.storm = false
		clear(p.failed)
		p.Release()
	}
}

// forget ends the gap if the last refusal is long ago. It returns how long until then, or 0.
func (p *Pace) forget(now time.Time) time.Duration {
	if p.gap == 0 || p.Probing() {
		return 0
	}
	left := p.slowedAt.Add(limitLasts).Sub(now)
	if left <= 0 {
		p.Release()
	}
	return max(left, 0)
}

// Release ends the back-off at an operator's request. A storm lasts until a call succeeds,
// so asking too early costs no attempts.
func (p *Pace) Release() {
	clear(p.refused)
	p.cadence, p.gap, p.weight, p.inRow = cadence{}, 0, 0, 0
}
