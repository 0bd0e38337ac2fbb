package dispatch

import (
	"context"
	"log/slog"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Failure is an event's part in a call that did not succeed.
type Failure struct {
	Result
	Event    *outbox.Record // without its payload
	Attempt  int            // which it was or would have been, from 1
	FailedAt time.Time      // when the event failed before, or zero
	Began    time.Time      // zero if no call was made

	excused bool // other events fail as well, so it counts no attempt
	own     bool // the event failed before, and another call has succeeded since
	first   bool // the event had no row until this call
	batched bool // the call had other events too
}

// Counts reports whether the failure uses up one of the event's attempts.
func (f *Failure) Counts() bool { return f.mayBeEventsFault() && !f.excused }

// cause returns why an event waits after a failure.
func (f *Failure) cause() string {
	switch {
	case f.excused || f.IsOutage():
		return parked.Outage
	case f.Verdict == Throttled || f.Verdict == Abandoned:
		return parked.Throttled
	}
	return parked.Failed
}

// Policy says what becomes of an event that has failed.
type Policy struct {
	MaxAttempts int
	// The delay before a retry starts at BackoffMin and doubles up to BackoffMax.
	BackoffMin, BackoffMax time.Duration
}

// AfterFailure returns the state in which a failed event is parked and the delay until it is due, or what
// is at fault instead of it. After an excused failure or an outage the event is due at once, because
// the consumer's pace holds it back.
func (p Policy) AfterFailure(f *Failure) (outcome string, delay time.Duration) {
	if f.own {
		delay = p.backoff(f, 1)
	}
	switch {
	case f.Verdict == Trouble:
		return "database trouble", 0
	case f.IsOutage():
		return "outage", delay
	case f.Verdict == Unknown:
		return parked.Delayed, parked.Forever
	case f.postpones():
		return parked.Retrying, f.After
	case f.Verdict == Throttled:
		return parked.Retrying, max(f.After, time.Second, p.backoff(f, f.Attempt))
	case f.excused:
		return parked.Retrying, delay
	case f.Verdict == Invalid || f.Attempt >= p.MaxAttempts:
		return parked.Dead, 0
	case f.Verdict == Abandoned:
		return parked.Retrying, f.After
	}
	return parked.Retrying, p.backoff(f, f.Attempt)
}

// backoff returns the delay after an attempt. The events of a batch have used none, and get no jitter,
// so that they are due together.
func (p Policy) backoff(f *Failure, attempt int) time.Duration {
	if f.batched {
		return min(p.BackoffMin, p.BackoffMax)
	}
	return retry.Backoff(p.BackoffMin, p.BackoffMax, attempt)
}

// Record parks an event after a failure that a Pace has weighed.
func (p Policy) Record(ctx context.Context, tx *store.Tx, q parked.Queue, log *slog.Logger, f *Failure) error {
	state, delay := p.AfterFailure(f)
	e, text := f.Event, f.Text()
	if f.postpones() {
		return q.Postpone(ctx, tx, e, parked.Wait{State: state, For: delay, Reason: text, Cause: parked.Later})
	}
	log = log.With("event", e.EventID, "type", e.Type, "position", e.Position)
	switch {
	case f.Verdict == Unknown:
		log.Warn("event waits for a program that knows its schema version", "version", e.SchemaVersion)
	case state == parked.Dead:
		log.Error("event is dead", "attempt", f.Attempt, "error", retry.FirstLine(text))
	case f.Counts():
		log.Warn("event failed and is parked", "attempt", f.Attempt, "error", retry.FirstLine(text), "next_in", delay.Round(time.Millisecond))
	}
	return q.Fail(ctx, tx, e, parked.Failure{Attempt: f.Attempt, Excused: !f.Counts(), Dead: state == parked.Dead, Retry: delay, Cause: f.cause(),
		Error: text, Stack: f.Stack, Status: f.Code, Group: f.Group, Answered: f.Answer != "", Request: f.Request, Duration: f.Took})
}

// Missing is the result for a parked event that the log does not hold.
var Missing = Result{Verdict: Invalid, Status: "the event is not in the log any more"}
