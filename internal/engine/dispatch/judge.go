package dispatch

import (
	"net/http"

	"outlog/internal/base/retry"
	"outlog/outbox"
)

// This file decides what a failure means, and changes nothing. pace.go reacts.

// suspect says whom a failure is evidence against.
type suspect int

const (
	theEvent      suspect = iota // or nobody; the other events continue
	theReceiver                  // several such failures in a row lead to probes
	theConnection                // or the database; one is enough
)

// failureClass is what a Pace makes of a failure.
type failureClass struct {
	against         suspect
	witness         outbox.Aggregate // failures with the same one count once as evidence
	oneOfMany       bool             // its witness is a tenant, whose own pace holds it
	eventAtFault    bool             // the event failed before, and another call has succeeded since
	attemptWaived   bool             // it counts no attempt
	explained       bool             // a limit of the receiver accounts for it
	slows           bool             // it lengthens the gap of that limit
	followsOverload bool             // it follows another refusal while a limit slows the consumer, so it says little about the event

	breakerTripped bool // the consumer probes after it; Pace.Fail sets this
}

// Classify judges a failure. Fail then acts on it.
func (p *FlowControl) Classify(f *Failure) {
	f.eventAtFault = f.Verdict != RateLimited && !f.FailedAt.IsZero() && p.ProvenAt.After(f.FailedAt)
	if f.ConnectionLost && f.eventAtFault && f.Verdict == Outage { // the connection works for other events
		f.Verdict = Failed
	}
	f.explained = f.Verdict == RateLimited || p.limit.explains(f)
	f.against, f.witness = p.suspectOf(f), f.Event.Aggregate()
	f.attemptWaived = p.excuses(f)

	// An event that others have overtaken slows the pace at most once between two successes. Otherwise a
	// hopeless one would slow an idle consumer more and more.
	if f.Verdict == Overloaded && p.overtaken(f) && !f.eventAtFault {
		f.slows, f.followsOverload = false, false
		return
	}
	doubtful := f.Verdict == Overloaded && (f.eventAtFault || f.Code >= http.StatusInternalServerError)
	f.slows = f.explained && (p.refused || !doubtful) && !p.isProbe(f.StartedAt)
	f.followsOverload = p.refused && p.limit.spaces()
}

// suspectOf returns whom a failure is evidence against. The refusal of an event that others have ever overtaken
// is about the receiver only at a known limit. Otherwise hopeless events would start probes whenever nothing else
// is left to send.
func (p *FlowControl) suspectOf(f *Failure) suspect {
	switch {
	case f.Verdict == DatabaseError:
		return theConnection
	case f.eventAtFault:
		return theEvent
	case f.IsOutage():
		return theConnection
	case f.isOverload() && (f.explained || !p.overtaken(f)), f.Verdict == Failed, f.Verdict == RetryAfter:
		return theReceiver
	}
	return theEvent
}

// excuses reports whether a failure that could be the event's fault uses no attempt.
func (p *FlowControl) excuses(f *Failure) bool {
	switch f.Verdict {
	case Overloaded:
		return f.inGracePeriod || (p.limit.spaces() && f.Code == p.limit.code) || p.IsTripped()
	case Failed:
		return !f.eventAtFault && len(p.failed) >= probeAfterFailures
	}
	return false
}

// overtaken reports whether a call has succeeded since the event first failed.
func (p *FlowControl) overtaken(f *Failure) bool {
	return !f.failingSince.IsZero() && p.ProvenAt.After(f.failingSince)
}

// isRefusal reports whether an event's last failure was a refusal, whether or not that used an attempt.
func (p *FlowControl) isRefusal(e *Event) bool {
	return e.WasThrottled || (e.Code != 0 && e.Code == p.refusal)
}

// reasonToProbe says to people why a failure leads to probes.
func (f *Failure) reasonToProbe() string {
	switch {
	case f.IsOutage():
		return "outage: " + retry.FirstLine(f.Status)
	case f.isOverload():
		return "the receiver is overloaded: " + retry.FirstLine(f.Status)
	}
	return "events of many aggregates fail in a row"
}
