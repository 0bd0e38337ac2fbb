package dispatch

import (
	"time"

	"outlog/outbox"
)

// state says how a consumer sends. In each state a limit of the receiver can space the calls; see limit.go.
// "The pace" in the manual has the rules, and testdata has a transcript for each rule and each exception.
type state int

const (
	// flowing: as many calls as the settings allow.
	flowing state = iota
	// probing: single calls, which use no attempts. It begins after an outage, or when too many aggregates in
	// a row have failed. A success ends it.
	probing
	// held: probing, but the receiver has asked to wait. A few untried events may go first, in case the
	// refusals were the events' own.
	held
)

// How many aggregates in a row end the flowing.
const (
	probeAfterFailures = 20
	tripAfterOverloads = 8
	holdAfter          = 2
)

const (
	soonest         = 100 * time.Millisecond // the first probe, and the first retry after a refusal
	longest         = 10 * time.Second       // between probes, between paced calls, and between retries after refusals
	longestPlain    = time.Second            // between probes after plain failures, which may be the events' fault
	longestOfTenant = 30 * time.Second       // between the probes of a tenant
	probeShare      = 4                      // probes are a quarter of the probing's age apart

	longestHold = 15 * time.Minute
	earlyProbes = 3 // untried events that need not wait for a hold
)

// FlowControl decides when a consumer backs off or slows down. It reads no clock, and serves one goroutine.
type FlowControl struct {
	Once     bool      // each event gets one call, so only refusals lead to probes
	ProvenAt time.Time // when the last successful call began, by the store's clock

	ofTenant bool // it judges the calls of one tenant, whose probes cost checkpoints

	state  state
	probes probes // zero while flowing
	limit  limit
	meter  rateMeter

	failed  map[outbox.Aggregate]struct{} // whose failures were evidence against the receiver, since the last success
	refused bool                          // the last call was refused
	refusal int                           // the status of the last refusal

	// These outlast one probing, for refusals that return right after a probe has succeeded.
	oldFirst bool          // the last probing began with an event that had failed
	apart    time.Duration // between the last probes after refusals; each success halves it
}

// probes is what the states probing and held keep.
type probes struct {
	reason  string
	began   time.Time
	next    time.Time     // when the next one is due
	most    time.Duration // between two
	newest  bool          // the next one takes an untried event
	hold    time.Time     // while held: until when the receiver has asked to wait
	untried int           // how many untried events they have taken in vain
	streak  streak
}

// RecordFailure acts on a failure that was weighed.
func (p *FlowControl) RecordFailure(now time.Time, f *Failure) {
	p.adjustLimit(now, f)
	p.backOff(now, f)
}

// adjustLimit is the part of Fail that also applies to a batch which is halved.
func (p *FlowControl) adjustLimit(now time.Time, f *Failure) {
	first := !p.refused
	p.refused = f.isOverload()
	if p.refused {
		p.refusal = f.Code
	}
	if f.Verdict == RateLimited {
		p.limit.prove(now, f.Code)
	}
	if f.slows {
		p.limit.slowDown(p.apart)
	}
	if first && f.explained && p.limit.spaces() {
		p.meter.refused(now)
	} else if f.against == theConnection {
		p.meter.interrupt()
	}
}

// backOff is the part of Fail that changes the state.
func (p *FlowControl) backOff(now time.Time, f *Failure) {
	if f.against == theEvent {
		if !f.isOverload() {
			p.ProbeAgain(now, f.StartedAt)
		}
		return
	}
	wasProbe := p.isProbe(f.StartedAt)
	if wasProbe && f.FailedAt.IsZero() {
		p.probes.untried++
	}
	if f.against == theReceiver && len(p.failed) < probeAfterFailures {
		if p.failed == nil {
			p.failed = map[outbox.Aggregate]struct{}{}
		}
		p.failed[f.witness] = struct{}{}
	}
	many := len(p.failed) >= probeAfterFailures || (f.isOverload() && len(p.failed) >= tripAfterOverloads)
	several := many || (len(p.failed) >= holdAfter && !f.oneOfMany)
	switch {
	case f.isExplicitOverload() && f.After > 0 && (f.Verdict == RateLimited || several):
		p.becomeHeld(now, f, wasProbe)
	case (f.against == theConnection || many) && (f.isOverload() || !p.Once):
		p.becomeProbing(now, f)
	case wasProbe && !f.isOverload(): // the receiver is back, and has judged this event
		p.becomeFlowing()
	}
	f.breakerTripped = f.breakerTripped || p.IsTripped()
}

// RecordSuccess notes a call that began at the given time and succeeded, and reports whether that ends a back-off.
func (p *FlowControl) RecordSuccess(now Now, began time.Time) (recovered bool) {
	recovered = p.IsTripped() || len(p.failed) >= probeAfterFailures
	p.ProvenAt = later(p.ProvenAt, now.Wall.Add(began.Sub(now.Monotonic)))
	clear(p.failed)
	p.refused = false
	p.apart /= 2
	p.limit.speedUp()
	p.meter.accepted++
	p.becomeFlowing()
	return recovered
}

// RecordIdle notes that nothing is left to send. That ends the probing, because the events that failed are dead.
func (p *FlowControl) RecordIdle(now time.Time) {
	p.meter.interrupt()
	if p.IsTripped() && p.wait(now, false) <= 0 {
		clear(p.failed)
		p.becomeFlowing()
	}
}

// Reset ends the back-off and the limit at an operator's request. The failures in a row still count,
// so asking too early costs no attempts.
func (p *FlowControl) Reset() {
	p.limit, p.apart = limit{}, 0
	p.meter.interrupt()
	p.becomeFlowing()
}

func (p *FlowControl) becomeFlowing() { p.state, p.probes = flowing, probes{} }

// becomeProbing also adapts the probes to the latest failure. It does not end a hold.
func (p *FlowControl) becomeProbing(now time.Time, f *Failure) {
	if p.state == flowing {
		// Only an old event can prove a limit. The kinds take turns to go first, or a limit with a steady
		// beat could accept only new ones. The first probe after a limit's named delay usually succeeds.
		renews := p.limit.isProven() && f.After > 0
		p.oldFirst = f.isOverload() && (renews || !p.oldFirst)
		p.state = probing
		p.probes = probes{began: now, next: now.Add(max(soonest, p.limit.gap)), newest: !p.oldFirst}
	}
	p.probes.reason = f.reasonToProbe()
	switch {
	case p.ofTenant:
		p.probes.most = longestOfTenant
	case f.IsOutage() || f.isOverload():
		p.probes.most = longest
	default:
		p.probes.most = longestPlain
	}
}

func (p *FlowControl) becomeHeld(now time.Time, f *Failure, wasProbe bool) {
	p.becomeProbing(now, f)
	p.state = held
	p.probes.hold = later(p.probes.hold, now.Add(min(f.After, longestHold)))
	p.probes.newest = p.probes.newest || (wasProbe && p.probesEarly())
}

// IsTripped reports whether the consumer makes one call at a time.
func (p *FlowControl) IsTripped() bool { return p.state != flowing }

// NextProbeIsUntried reports whether the next probe should take an untried event.
func (p *FlowControl) NextProbeIsUntried() bool { return p.probes.newest }

// UntilScheduledProbe returns how long the next probe has to wait, apart from a hold.
func (p *FlowControl) UntilScheduledProbe(now time.Time) time.Duration {
	if p.state == flowing {
		return 0
	}
	return p.probes.next.Sub(now)
}

// wait returns how long the next probe has to wait. untried says that it can take an untried event.
func (p *FlowControl) wait(now time.Time, untried bool) time.Duration {
	if p.state != held || (untried && p.probesEarly()) {
		return p.UntilScheduledProbe(now)
	}
	return max(p.UntilScheduledProbe(now), p.probes.hold.Sub(now))
}

// probesEarly reports whether an untried event need not wait for a hold.
func (p *FlowControl) probesEarly() bool {
	return p.probes.untried < earlyProbes && !p.limit.isProven()
}

// RecordProbe schedules the probe after the one that has just begun. oldest says that this one took the
// event that had been due the longest.
func (p *FlowControl) RecordProbe(now time.Time, oldest bool) {
	if p.state == flowing {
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
func (p *FlowControl) ProbeAgain(now, began time.Time) {
	if p.isProbe(began) {
		p.probes.next = now
	}
}

// isProbe reports whether the call that began at a time was a probe.
func (p *FlowControl) isProbe(began time.Time) bool {
	return p.IsTripped() && !began.Before(p.probes.began)
}

// FlowState is what people are told about a Pace.
type FlowState struct {
	TrippedAt, NextProbeAt time.Time // zero unless the consumer probes
	Reason                 string
	SendInterval           time.Duration // between calls, at a limit
	Overloaded             bool          // it probes, and the last call was refused
}

// State returns the pace's state.
func (p *FlowControl) State() FlowState {
	gap := p.limit.gap
	if p.limit.spaces() && p.IsTripped() {
		gap = max(gap, p.apart)
	}
	return FlowState{TrippedAt: p.probes.began, NextProbeAt: later(p.probes.next, p.probes.hold), Reason: p.probes.reason,
		SendInterval: gap, Overloaded: p.IsTripped() && p.refused}
}
