package consumer

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// verdict wraps a handler's error with what the handler says beside "it failed".
type verdict struct {
	error
	kind  kind
	delay time.Duration
}

func (v *verdict) Unwrap() error { return v.error }

// gravest is a target for errors.As. It collects the verdict of the highest kind among all
// that an error wraps.
type gravest verdict

// As reports no match, so that errors.As visits the other verdicts too.
func (v *verdict) As(target any) bool {
	if g, ok := target.(*gravest); ok && v.kind > g.kind {
		*g = gravest(*v)
	}
	return false
}

// Permanent marks err as one that no further attempt can fix: the event is
// dead at once.
func Permanent(err error) error { return &verdict{err, kindPermanent, 0} }

// RetryAfter asks for the next attempt after d, instead of the backoff. It
// counts as an attempt.
func RetryAfter(d time.Duration, err error) error { return &verdict{err, kindRetryAfter, d} }

// Outage says that something the handler needs is down, which is not the
// event's fault: no attempt is counted, and the consumer slows down to single probes,
// 100 ms to 30 s apart, until the handler succeeds again.
func Outage(err error) error { return &verdict{err, kindOutage, 0} }

// Later says that the handler does not want the event now: it is tried again after
// delay, and no attempt is counted. Later events of its aggregate wait for it, all
// others go on.
func Later(err error, delay time.Duration) error { return &verdict{err, kindLater, delay} }

// Throttled says that the receiver is overloaded and asked for a delay, as the HTTP header
// Retry-After does. No attempt is counted. The event is retried after the delay, but not
// before a second or its usual back-off has passed. When Options.Concurrency calls in a row
// are throttled, the consumer slows down to single probes until a call succeeds.
func Throttled(err error, delay time.Duration) error { return &verdict{err, kindThrottled, delay} }

// failure is a handler that did not succeed with an event. It keeps what the
// handler's error says and not the error: an error is foreign code, which is
// asked once, where its panic is caught.
type failure struct {
	event   *outbox.Record
	text    string
	stack   string // of a panic or Goexit
	kind    kind
	delay   time.Duration // of kindRetryAfter, kindThrottled and kindLater
	left    bool          // the handler never returned and is left behind
	locked  bool          // a database of the handler's own was locked
	excused bool          // many others fail as well: it counts no attempt
	own     bool          // it failed before, and another call has succeeded since

	attempt  int       // which it was or would have been, from 1
	began    time.Time // zero if no handler was called
	took     time.Duration
	response Response
}

// kind is how a handler failed. Of several that one error has, the highest counts.
type kind int

const (
	kindFailed kind = iota
	kindRetryAfter
	kindThrottled
	kindLater // not now
	kindPermanent
	kindUnknown // the event waits for another program
	kindOutage
	kindTrouble // of the database: it says nothing about the event
)

func (f *failure) Error() string { return f.text }

// parks reports whether f is about the event, which is parked: all else is not its
// fault, and it goes on as if it had not begun.
func (f *failure) parks() bool { return f.kind != kindOutage && f.kind != kindTrouble }

// counts reports whether f uses up one of the event's attempts.
func (f *failure) counts() bool {
	return f.kind == kindFailed && !f.excused || f.kind == kindRetryAfter || f.kind == kindPermanent
}

func newFailure(event *outbox.Record, err error, stack string) (f *failure) {
	f = &failure{event: event, stack: stack, text: fmt.Sprint(err)} // Sprint survives an Error that panics
	defer func() {
		if p := recover(); p != nil {
			f.kind, f.stack = kindFailed, string(debug.Stack())
		}
	}()
	switch {
	case errors.Is(err, store.ErrUnavailable):
		f.kind = kindTrouble
	case passes(err):
		f.kind, f.locked = kindTrouble, store.Code(err)&0xff == sqlite3.SQLITE_BUSY
	default:
		var g gravest
		errors.As(err, &g)
		f.kind, f.delay = g.kind, min(max(g.delay, 0), maxDelay)
	}
	return f
}

// passes reports whether err is trouble of any SQLite file that ends by itself. The
// file may be the log's, through a pool of the handler's own. Other codes, such as of
// a file that is missing, may stay for ever, and say something about the event.
func passes(err error) bool {
	switch store.Code(err) & 0xff {
	case sqlite3.SQLITE_BUSY, sqlite3.SQLITE_FULL, sqlite3.SQLITE_NOMEM:
		return true
	}
	return false
}

// errGoexit is the failure of a handler that ended its goroutine.
var errGoexit = errors.New("handler ended its goroutine (runtime.Goexit)")

// panicked is the failure of a handler that panicked.
func panicked(p any) error {
	if err, ok := p.(error); ok {
		return fmt.Errorf("handler panicked: %w", err)
	}
	return fmt.Errorf("handler panicked: %v", p)
}

// judge returns what becomes of an event whose n-th attempt has failed: the state that it is
// parked in and the delay until it is due, or what is at fault instead of it. After an excused
// failure or an outage the event is due at once, because the consumer's back-off sets the pace.
func (o *Options) judge(f *failure, n int) (outcome string, delay time.Duration) {
	switch {
	case f.kind == kindTrouble:
		return "database trouble", 0
	case f.kind == kindOutage && f.own:
		return "outage", retry.Backoff(o.BackoffMin, o.BackoffMax, 1)
	case f.kind == kindOutage:
		return "outage", 0
	case f.kind == kindUnknown:
		return parked.Delayed, parked.Forever
	case f.kind == kindLater:
		return parked.Retrying, f.delay
	case f.kind == kindThrottled:
		return parked.Retrying, max(f.delay, time.Second, retry.Backoff(o.BackoffMin, o.BackoffMax, n))
	case f.excused:
		return parked.Retrying, 0
	case f.kind == kindPermanent || n >= o.MaxAttempts:
		return parked.Dead, 0
	case f.kind == kindRetryAfter:
		return parked.Retrying, f.delay
	}
	return parked.Retrying, retry.Backoff(o.BackoffMin, o.BackoffMax, n)
}

// record parks an event whose handler did not succeed. The caller has weighed the failure.
func (c *Consumer) record(ctx context.Context, tx *store.Tx, it *item, f *failure) error {
	n := it.attempts + 1
	state, delay := c.opts.judge(f, n)
	if f.kind == kindLater {
		return c.queue.Postpone(ctx, tx, it.Record, parked.Wait{State: state, For: delay, Reason: f.text, Cause: parked.Later})
	}
	log, dead := c.opts.Logger.With("event", it.EventID, "type", it.Type, "position", it.Position), state == parked.Dead
	switch {
	case f.kind == kindUnknown:
		log.Warn("event waits for a program that knows its schema version", "version", it.SchemaVersion)
	case dead:
		log.Error("event is dead", "attempt", n, "error", retry.FirstLine(f.text))
	case f.counts():
		log.Warn("event failed and is parked", "attempt", n, "error", retry.FirstLine(f.text), "next_in", delay.Round(time.Millisecond))
	}
	err := c.queue.Fail(ctx, tx, it.Record, parked.Failure{Attempt: n, Excused: !f.counts(), Dead: dead, Retry: delay, Cause: f.cause(),
		Error: f.text, Stack: f.stack, Status: f.response.Status, Group: f.response.Group, Duration: f.took})
	if err != nil || !f.counts() {
		return err
	}
	return c.hook("consumer.after-park")
}

// cause returns why an event waits after a failure.
func (f *failure) cause() string {
	switch {
	case f.excused || !f.parks():
		return parked.Outage
	case f.kind == kindThrottled || f.kind == kindRetryAfter:
		return parked.Throttled
	}
	return parked.Failed
}

// maxDelay bounds what a handler can ask for.
const maxDelay = 30 * 24 * time.Hour

// blamed returns the failure that ended a batch, nil when the batch says
// nothing about its events.
func blamed(err error) *failure {
	f, ok := errors.AsType[*failure](err)
	if !ok || f.kind == kindTrouble || store.IsUnavailable(err) {
		return nil
	}
	return f
}
