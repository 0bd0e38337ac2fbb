package kind

import (
	"errors"
	"time"

	"outlog/consumer"
)

// Result is how one attempt ended.
type Result struct {
	Verdict Verdict
	// Status says what happened in outlog's own words, such as "answered 401 Unauthorized"
	// or "exit status 3". It is logged, so it never quotes the receiver or the payload.
	Status string
	// Code is the HTTP status or exit status, or 0 if there is none.
	Code int
	// Answer is the receiver's own text: a response body, a command's output or a worker's
	// error. It is stored with the attempt, and never logged.
	Answer string
	// GroupByAnswer is true if Status does not tell failures apart, so the first line of
	// Answer must.
	GroupByAnswer bool
	// After is the delay that the receiver asked for, with Throttled and Deferred.
	After time.Duration
	// Unauthorized is true if the receiver refused the credentials.
	Unauthorized bool
	// Took is the duration of the attempt. A Sender leaves it zero.
	Took time.Duration
	// Followers are later events of the aggregate that were delivered in the same batch.
	Followers []consumer.Follower
	// Sent is the body that was sent. Only SendOnce sets it.
	Sent []byte
}

// Verdict says what follows an attempt.
type Verdict int

// Only Failed, Abandoned and Invalid count as attempts.
const (
	Failed    Verdict = iota // the event is retried after the back-off
	Delivered                // the receiver has accepted the event
	Abandoned                // the receiver took the event and never answered; it is due at once
	Invalid                  // no retry can help; the event is dead
	Outage                   // the receiver is unreachable; the whole target backs off
	Throttled                // the receiver is overloaded, and asks for a delay
	Deferred                 // a worker wants this event again after a delay
	Returned                 // the event was not attempted, and is due at once
	Skipped                  // the target's when does not accept the event; it is finished
	Gone                     // the receiver wants no more events; the target is paused
)

var verdictNames = [...]string{"failed", "delivered", "abandoned", "invalid", "outage", "throttled", "deferred", "returned", "skipped", "gone"}

func (v Verdict) String() string { return verdictNames[v] }

// Err returns nil if the event was delivered or skipped. Otherwise the error has Status on its first
// line and Answer below, and tells a consumer what to do next.
func (r Result) Err() error {
	if r.Verdict == Delivered || r.Verdict == Skipped {
		return nil
	}
	text := r.Status
	if r.Answer != "" {
		text += "\n" + r.Answer
	}
	err := errors.New(text)
	switch r.Verdict {
	case Abandoned:
		return consumer.RetryAfter(0, err)
	case Invalid:
		return consumer.Permanent(err)
	case Outage, Gone:
		return consumer.Outage(err)
	case Throttled:
		return consumer.Throttled(err, r.After)
	case Deferred:
		return consumer.Later(err, r.After)
	case Returned:
		return consumer.Later(err, 0)
	}
	return err
}
