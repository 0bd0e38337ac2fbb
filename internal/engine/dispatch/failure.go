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
	Event     *outbox.Record // without its payload
	Attempt   int            // which it was or would have been, from 1
	FailedAt  time.Time      // when the event failed before, or zero
	StartedAt time.Time      // zero if no call was made

	announced *announcement // nil without an observer

	first   bool          // the event had no row until this call
	since   time.Time     // when it first failed, or zero
	waited  time.Duration // before this call
	patient bool          // its waits after refusals are still shorter than its back-off

	unclaimed bool // its row was not claimed, so an operator may have removed it
	repeated  bool // it is like the last one, and only a statistic
	judgement
}

// CountsAsAttempt reports whether the failure uses up one of the event's attempts.
func (f *Failure) CountsAsAttempt() bool { return f.mayBeEventsFault() && !f.excused }

// cause returns why an event waits after a failure.
func (f *Failure) cause() parked.Cause {
	switch {
	case f.isExplicitOverload() || (f.excused && f.isOverload()):
		return parked.Throttled
	case f.excused || f.IsOutage():
		return parked.Outage
	case f.Verdict == RetryAfter:
		return parked.Throttled
	}
	return parked.Failed
}

// backoff is random, so transcripts replace it.
var backoff = retry.Backoff

// AfterFailure returns the state in which a failed event is parked and the delay until it is due, or what
// is at fault instead of it. After an excused failure or an outage the event is due at once, because
// the consumer's pace holds it back.
func (s *Schedule) AfterFailure(f *Failure) (outcome string, delay time.Duration) {
	if f.own {
		delay = backoff(s.BackoffMin, s.BackoffMax, 1)
	}
	switch {
	case f.Verdict == DatabaseError:
		return "database trouble", 0
	case f.IsOutage():
		return "outage", delay
	case f.Verdict == UnknownSchemaVersion:
		return parked.Delayed, parked.UntilRestart
	case f.postponesUnknownEvent() && f.After == 0:
		return parked.Retrying, min(max(2*f.waited, s.BackoffMin), s.BackoffMax)
	case f.postpones():
		return parked.Retrying, f.After
	case f.isOverload() && !f.CountsAsAttempt():
		return parked.Retrying, f.waitAfterRefusal()
	case f.excused:
		return parked.Retrying, delay
	case f.Verdict == Dead || f.Attempt >= s.MaxAttempts:
		return parked.Dead, 0
	case f.Verdict == RetryAfter:
		return parked.Retrying, f.After
	}
	return parked.Retrying, backoff(s.BackoffMin, s.BackoffMax, f.Attempt)
}

// waitAfterRefusal returns the delay that the receiver has named, or one that doubles with each refusal if
// that is longer. It does not double while the pace holds the event back, and has no jitter.
func (f *Failure) waitAfterRefusal() time.Duration {
	wait := 2 * f.waited
	switch {
	case f.held:
		return f.After
	case f.inRow:
		wait = f.waited
	}
	return max(f.After, min(max(wait, soonest), longest))
}

// Record parks an event after a failure that a Pace has weighed.
func (s *Schedule) Record(ctx context.Context, tx *store.Tx, q parked.Queue, log *slog.Logger, f *Failure) error {
	if f.unclaimed {
		if rows, err := q.Get(ctx, tx, f.Event.EventID); len(rows) == 0 {
			return err
		}
	}
	state, delay := s.AfterFailure(f)
	if f.announced != nil {
		state, delay = f.announced.state, f.announced.delay
		log = slog.New(slog.DiscardHandler)
	}
	e, text := f.Event, f.Text()
	if f.postpones() {
		return q.Postpone(ctx, tx, e, parked.Wait{State: state, For: delay, Reason: text, Cause: parked.Later})
	}
	log = log.With("event", e.EventID, "type", e.Type, "position", e.Position)
	switch {
	case f.Verdict == UnknownSchemaVersion:
		log.Warn("event waits for a program that knows its schema version", "version", e.SchemaVersion)
	case state == parked.Dead:
		log.Error("event is dead", "attempt", f.Attempt, "error", retry.FirstLine(text))
	case f.CountsAsAttempt():
		log.Warn("event failed and will be retried", "attempt", f.Attempt, "error", retry.FirstLine(text), "next_in", delay.Round(time.Millisecond))
	}
	return q.Fail(ctx, tx, e, parked.Failure{Attempt: f.Attempt, Uncounted: !f.CountsAsAttempt(), Dead: state == parked.Dead, RetryDelay: delay, Cause: f.cause(),
		Error: text, Stack: f.Stack, Status: f.Code, Group: f.Group, HasResponse: f.Response != "", Request: f.Request, Duration: f.Duration})
}

// MissingEvent is the result for a parked event that the log does not hold.
var MissingEvent = Result{Verdict: Dead, Status: "the event is not in the log any more"}
