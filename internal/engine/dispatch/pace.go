package dispatch

import (
	"math"
	"net/http"
	"time"

	"outlog/internal/base/retry"
	"outlog/outbox"
)

// A failure is an event's own if the event has failed before, and another call has succeeded since.
// Any other failure is evidence about the receiver. Three rules act on that; see also "The pace"
// in the manual.
//
// Probing. After an outage, or when too many aggregates in a row have failed or were refused, the
// consumer makes single calls, which use no attempts, until one succeeds.
//
// The hold. If the second aggregate in a row is refused with a delay, probing begins and waits for that
// delay. A few untried events may go first, in case the refusals were the events' own.
//
// The limit. A refused event that is later accepted proves that its status means a limit. Such
// refusals then lengthen a gap between calls, and successes shorten it.

// How many aggregates in a row lead to probing.
const (
	probeAfterFailures = 20
	probeAfterRefusals = 8
	holdAfter          = 2
)

const (
	soonest      = 100 * time.Millisecond // the first probe, and the first retry after a refusal
	longest      = 10 * time.Second       // between probes, between paced calls, and between retries after refusals
	longestPlain = time.Second            // between probes after plain failures, which may be the events' fault
	probeShare   = 4                      // probes are a quarter of the probing's age apart

	longestHold = 15 * time.Minute
	earlyProbes = 3 // untried events that need not wait for a hold
)

// The gap between calls at a limit.
const (
	limitLasts     = 2 * time.Minute // after its last proof; that outlasts a quota per minute
	limitGaps      = 60              // or so many gaps, because a slow pace has few calls that could renew the proof
	firstGap       = 10 * time.Millisecond
	slowGap        = time.Second
	slower, faster = 1.25, 0.97      // they balance at one refusal in eight calls, which is above ordinary noise
	limitGoneAfter = 3               // successes in a row, after which
	gapHalves      = 5 * time.Second // the gap halves at least so often
)

// Pace decides when a consumer backs off or slows down. It reads no clock, and serves one goroutine.
type Pace struct {
	Once     bool      // each event gets one call, so only refusals lead to probes
	ProvenAt time.Time // when the last successful call began, by the store's clock

	failed  map[outbox.Aggregate]struct{} // since the last success
	refused bool                          // the last call was refused
	refusal int                           // the status of the last refusal

	oldFirst bool          // the last probing began with an event that had failed
	apart    time.Duration // between the last probes after refusals; each success halves it
	probes   probes
	limit    limit
}

// probes is the state of the probing. It is zero if there is none.
type probes struct {
	reason  string
	began   time.Time
	next    time.Time     // when the next one is due
	most    time.Duration // between two
	newest  bool          // the next one takes an untried event
	hold    time.Time     // until when the receiver has asked to wait
	untried int           // how many untried events they have taken in vain
	streak  streak
}

// limit is what is known about a limit of the receiver. It is zero if none is.
type limit struct {
	code   int       // the status that announces it
	seenAt time.Time // when that was last proven
	gap    time.Duration
	passed int // calls since the gap last grew
}

// PaceState is what people are told about a Pace.
type PaceState struct {
	Since, NextProbe time.Time // zero unless the consumer probes
	Reason           string
	Gap              time.Duration // between calls, at a limit
	Refused          bool          // it probes, and the last call was refused
}

// State returns the pace's state.
func (p *Pace) State() PaceState {
	gap := p.limit.gap
	if p.slowed() && p.Probing() {
		gap = max(gap, p.apart)
	}
	return PaceState{Since: p.probes.began, NextProbe: later(p.probes.next, p.probes.hold), Reason: p.probes.reason,
		Gap: gap, Refused: p.Probing() && p.refused}
}

// Probing reports whether the consumer makes one call at a time.
func (p *Pace) Probing() bool { return !p.probes.began.IsZero() }

// Newest reports whether the next probe should take an untried event.
func (p *Pace) Newest() bool { return p.probes.newest }

// Left returns how long the next probe has to wait, apart from a hold.
func (p *Pace) Left(now time.Time) time.Duration {
	if !p.Probing() {
		return 0
	}
	return p.probes.next.Sub(now)
}

// wait returns how long the next probe has to wait. untried says that it can take an untried event.
func (p *Pace) wait(now time.Time, untried bool) time.Duration {
	if (untried && p.probesEarly()) || !p.probes.hold.After(now) {
		return p.Left(now)
	}
	return max(p.Left(now), p.probes.hold.Sub(now))
}

// probesEarly reports whether an untried event need not wait for a hold.
func (p *Pace) probesEarly() bool { return p.probes.untried < earlyProbes && !p.limited() }

// limited reports whether the receiver is known to have a limit.
func (p *Pace) limited() bool { return !p.limit.seenAt.IsZero() }

// explains reports whether that limit accounts for a failure.
func (p *Pace) explains(f *Failure) bool {
	return f.refused() && p.limited() && f.Code == p.limit.code && !p.hopeless(f)
}

// hopeless reports whether an event has been refused for too long to blame a limit: its waits have stopped
// growing, and several of those that the receiver names have passed. At a slow pace that is true of any event.
func (p *Pace) hopeless(f *Failure) bool {
	const several = 3
	named := f.After == 0 || (f.own && f.FailedAt.Sub(f.since) >= several*f.After)
	return f.Verdict != Limit && f.waited >= longest && named && p.limit.gap < slowGap
}

// slowed reports whether that limit spaces the calls.
func (p *Pace) slowed() bool { return p.limit.gap > 0 }

// Probed schedules the probe after the one that has just begun. oldest says that this one took the
// event that had been due the longest.
func (p *Pace) Probed(now time.Time, oldest bool) {
	if !p.Probing() {
		return
	}
	apart := min(now.Sub(p.probes.began)/probeShare, p.probes.most)
	if p.refused {
		p.apart = max(p.apart, apart)
		apart = p.apart
	}
	p.probes.next = now.Add(max(apart, soonest, p.limit.gap))
	p.probes.newest = oldest || !p.probes.newest
}

// ProbeAgain allows the next probe at once, if a call that proved nothing was a probe.
func (p *Pace) ProbeAgain(now, began time.Time) {
	if p.isProbe(began) {
		p.probes.next = now
	}
}

// isProbe reports whether the call that began at a time was a probe.
func (p *Pace) isProbe(began time.Time) bool { return p.Probing() && !began.Before(p.probes.began) }

// Weigh decides whether a failure is the event's own, and whether it is excused.
func (p *Pace) Weigh(f *Failure) {
	f.own = f.Verdict != Limit && !f.FailedAt.IsZero() && p.ProvenAt.After(f.FailedAt)
	if f.Shared && f.own && f.Verdict == Outage { // the connection works for other events
		f.Verdict = Failed
	}
	switch f.Verdict {
	case Refused:
		f.excused = f.patient || (p.slowed() && f.Code == p.limit.code) || p.Probing()
	case Failed:
		f.excused = !f.own && len(p.failed) >= probeAfterFailures
	default:
		f.excused = false
	}
}

// noteResult applies the rule of the limit to a call that was weighed. Without a named delay, a 5xx and
// an event's own refusal lengthen the gap only if they follow another refusal. An event that others have
// overtaken does so at most once between two successes, or a hopeless one would slow an idle consumer more and more.
func (p *Pace) noteResult(now time.Time, f *Failure) {
	again := p.refused
	p.refused = f.refused()
	if p.refused {
		p.refusal = f.Code
	}
	if f.Verdict == Limit {
		p.prove(now, f.Code)
	}
	if f.Verdict == Refused && p.overtaken(f) && !f.own {
		return
	}
	f.inRow = again && p.slowed()
	doubtful := f.Verdict == Refused && (f.own || f.Code >= http.StatusInternalServerError)
	if p.explains(f) && (again || !doubtful) && !p.isProbe(f.Began) {
		p.limit.gap = min(max(scaled(p.limit.gap, slower), firstGap, p.apart), longest)
		p.limit.passed = 0
	}
}

// Fail notes a failure that was weighed, and backs off if that is due.
func (p *Pace) Fail(now time.Time, f *Failure) {
	p.noteResult(now, f)
	p.backOff(now, f)
}

// backOff applies the rules of probing and of the hold.
func (p *Pace) backOff(now time.Time, f *Failure) {
	down := f.Verdict == Trouble || (f.IsOutage() && !f.own)
	evidence := p.isEvidence(f)
	if !down && !evidence {
		if !f.refused() {
			p.ProbeAgain(now, f.Began)
		}
		return
	}
	wasProbe := p.isProbe(f.Began)
	if wasProbe && f.FailedAt.IsZero() {
		p.probes.untried++
	}
	if evidence && len(p.failed) < probeAfterFailures {
		if p.failed == nil {
			p.failed = map[outbox.Aggregate]struct{}{}
		}
		p.failed[f.Event.Aggregate()] = struct{}{}
	}
	holds := f.throttled() && f.After > 0 && (f.Verdict == Limit || len(p.failed) >= holdAfter)
	many := len(p.failed) >= probeAfterFailures || (f.refused() && len(p.failed) >= probeAfterRefusals)
	switch {
	case (down || holds || many) && (f.refused() || !p.Once):
		p.probe(now, f)
	case wasProbe && !f.refused(): // the receiver is back, and has judged this event
		p.probes = probes{}
	}
	if holds {
		p.probes.hold = later(p.probes.hold, now.Add(min(f.After, longestHold)))
		p.probes.newest = p.probes.newest || (wasProbe && p.probesEarly())
	}
	f.held = p.Probing()
}

// isEvidence reports whether a failure says something about the receiver. The refusal of an event that
// others have ever overtaken does so only at a known limit. Otherwise hopeless events would start probes
// whenever nothing else is left to send.
func (p *Pace) isEvidence(f *Failure) bool {
	if f.refused() {
		return !f.own && (!p.overtaken(f) || p.explains(f))
	}
	return !f.own && (f.Verdict == Failed || f.Verdict == Abandoned)
}

// overtaken reports whether a call has succeeded since the event first failed.
func (p *Pace) overtaken(f *Failure) bool { return !f.since.IsZero() && p.ProvenAt.After(f.since) }

// probe begins probing, or adapts it to the latest failure.
func (p *Pace) probe(now time.Time, f *Failure) {
	if !p.Probing() {
		// Only an old event can prove a limit. The kinds take turns to go first, or a limit with a steady
		// beat could accept only new ones. The first probe after a limit's named delay usually succeeds.
		renews := p.limited() && f.After > 0
		p.oldFirst = f.refused() && (renews || !p.oldFirst)
		p.probes = probes{began: now, next: now.Add(max(soonest, p.limit.gap)), newest: !p.oldFirst}
	}
	switch {
	case f.IsOutage():
		p.probes.most, p.probes.reason = longest, "outage: "+retry.FirstLine(f.Status)
	case f.refused():
		p.probes.most, p.probes.reason = longest, "the receiver is overloaded: "+retry.FirstLine(f.Status)
	default:
		p.probes.most, p.probes.reason = longestPlain, "events of many aggregates fail in a row"
	}
}

// Succeed notes a call that began at the given time and succeeded, and reports whether that ends a back-off.
func (p *Pace) Succeed(now Now, began time.Time) (recovered bool) {
	recovered = p.Probing() || len(p.failed) >= probeAfterFailures
	p.ProvenAt = later(p.ProvenAt, now.Stored.Add(began.Sub(now.At)))
	clear(p.failed)
	p.refused = false
	p.probes = probes{}
	p.apart /= 2
	p.limit.passed++
	by := faster
	if p.limit.passed > limitGoneAfter {
		by = min(by, max(0.5, math.Exp2(-float64(p.limit.gap)/float64(gapHalves))))
	}
	p.limit.gap = scaled(p.limit.gap, by)
	if p.limit.gap < time.Millisecond {
		p.limit.gap = 0
	}
	return recovered
}

// isRefusal reports whether an event's last failure was a refusal, whether or not that used an attempt.
func (p *Pace) isRefusal(e *Event) bool { return e.Refused || (e.Code != 0 && e.Code == p.refusal) }

// prove notes that a status means a limit: the user has said so, or an event that got it was later accepted.
func (p *Pace) prove(now time.Time, code int) { p.limit.code, p.limit.seenAt = code, now }

func scaled(d time.Duration, by float64) time.Duration { return time.Duration(float64(d) * by) }

// Idle ends the probing when nothing is left that could succeed, because the events that failed are dead.
func (p *Pace) Idle(now time.Time) {
	if p.Probing() && p.wait(now, false) <= 0 {
		clear(p.failed)
		p.probes = probes{}
	}
}

// forget ends a limit whose last proof is long ago. It returns how long until a gap ends, or 0.
func (p *Pace) forget(now time.Time) time.Duration {
	left := p.limit.seenAt.Add(max(limitLasts, limitGaps*p.limit.gap)).Sub(now)
	if left <= 0 {
		p.limit = limit{}
	}
	if !p.slowed() {
		return 0
	}
	return left
}

// Release ends the back-off and the limit at an operator's request. The failures in a row still count,
// so asking too early costs no attempts.
func (p *Pace) Release() {
	p.probes, p.limit = probes{}, limit{}
	p.apart = 0
}
