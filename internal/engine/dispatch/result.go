package dispatch

import (
	"errors"
	"time"
)

// Result is how one call of a Sender ended.
type Result struct {
	Verdict Verdict
	// Status says what happened in outlog's own words, such as "answered 401 Unauthorized"
	// or "exit status 3". Its first line is logged, so it never quotes the receiver or the payload.
	Status string
	// Code is the HTTP status or exit status, or 0 if there is none.
	Code int
	// Response is the receiver's own text: a response body, a command's output or a worker's
	// error. It is stored with the attempt, and never logged.
	Response string
	// Request says where the call went, such as a method and a URL. It is stored with the attempt, and
	// never logged.
	Request string
	// Group tells failures apart if Status does not.
	Group string
	// Expression is the key of the target's expression that has failed, such as "when", or "".
	Expression string
	// Stack is that of a handler's panic.
	Stack string
	// After is the delay that was asked for, with Abandoned, Throttled, Limit and Later.
	After time.Duration
	// TooLarge says that the call may have failed because of its size: it got 413, or no answer in time.
	TooLarge bool
	// ConnectionLost says that something failed which all calls in flight use, such as a connection.
	ConnectionLost bool
	// Unauthorized says that the receiver refused the credentials.
	Unauthorized bool
	// EventCount is how many of the call's events, from the first, the result is about. 0 means all.
	EventCount int
	// SkippedAt says, by index, which events of a Delivered call were skipped instead of sent.
	SkippedAt map[int]bool
	// Duration is the duration of the call. A Sender may leave it zero.
	Duration time.Duration
}

// Verdict says what follows a call. Those that the setting outcome can give have its words.
type Verdict int

// Only Failed, Refused, Abandoned and Dead can count as attempts. If a handler's error has several of the
// verdicts up to Trouble, the highest counts.
const (
	Failed               Verdict = iota // the event is retried after its back-off
	Overloaded                          // the same, unless the receiver turns out to have a limit
	RetryAfter                          // the event is retried after Result.After, whatever its back-off
	Throttled                           // the receiver is overloaded, and asks for a delay
	RateLimited                         // the same, and the user has said that this means a limit
	Later                               // the receiver wants this event again after a delay
	Dead                                // no retry can help
	UnknownSchemaVersion                // the event waits for a program that knows its schema version
	Outage                              // the receiver is unreachable; the whole consumer backs off
	DatabaseError                       // the database has failed under a handler
	Gone                                // the receiver wants no more events; like Outage
	Requeued                            // no receiver has worked on the event; it is due at once
	Unsent                              // the call was not made, or a stop cut it off; nothing is recorded
	Delivered                           // the receiver has accepted the event
	Skipped                             // the event is not meant for the receiver; it is finished
)

var verdictNames = [...]string{"failed", "refused", "abandoned", "throttled", "limit", "later", "dead", "unknown", "outage", "trouble", "gone", "returned", "unsent", "delivered", "skipped"}

func (v Verdict) String() string { return verdictNames[v] }

// OK reports whether the events are finished.
func (r Result) OK() bool { return r.Verdict == Delivered || r.Verdict == Skipped }

// Text returns Status, with Answer below it.
func (r Result) Text() string {
	if r.Response == "" {
		return r.Status
	}
	return r.Status + "\n" + r.Response
}

// Err returns nil if the events are finished, and otherwise Text as an error.
func (r Result) Err() error {
	if r.OK() {
		return nil
	}
	return errors.New(r.Text())
}

// IsOutage reports whether the call says nothing about its events, because something was down.
func (r Result) IsOutage() bool {
	return r.Verdict == Outage || r.Verdict == DatabaseError || r.Verdict == Gone
}

// postpones reports whether the events are to come again without having failed.
func (r Result) postpones() bool { return r.Verdict == Later || r.Verdict == Requeued }

// postponesUnknownEvent reports whether a response has postponed an event, without saying which of its batch. A worker
// postpones what it means to.
func (r Result) postponesUnknownEvent() bool { return r.Verdict == Later && r.Code != 0 }

// isOverload reports whether the call may have met a limit of the receiver.
func (r Result) isOverload() bool { return r.Verdict == Overloaded || r.isExplicitOverload() }

// isExplicitOverload reports whether the receiver or the user has said that a refusal is about the load.
func (r Result) isExplicitOverload() bool { return r.Verdict == Throttled || r.Verdict == RateLimited }

// reachedNoReceiver reports whether no receiver has seen the call.
func (r Result) reachedNoReceiver() bool {
	return r.Verdict == Unsent || (r.Verdict == Outage && r.Code == 0 && !r.ConnectionLost)
}

// mayBeEventsFault reports whether an event of the call may be the cause of its failure.
func (r Result) mayBeEventsFault() bool {
	return r.Verdict == Failed || r.Verdict == Overloaded || r.Verdict == RetryAfter || r.Verdict == Dead
}
