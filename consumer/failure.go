package consumer

import (
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
	"outlog/internal/engine/dispatch"
	"outlog/outbox"
	"outlog/store"
)

// verdictError wraps a handler's error with what the handler says beside "it failed".
type verdictError struct {
	error
	verdict dispatch.Verdict
	delay   time.Duration
}

func (v *verdictError) Unwrap() error { return v.error }

// worstVerdict is a target for errors.As. It collects the verdict of the highest kind among all
// that an error wraps.
type worstVerdict verdictError

// As reports no match, so that errors.As visits the other verdicts too.
func (v *verdictError) As(target any) bool {
	if worst, ok := target.(*worstVerdict); ok && v.verdict > worst.verdict {
		*worst = worstVerdict(*v)
	}
	return false
}

// Permanent wraps a handler's error to say that no retry can succeed. The event becomes a
// dead letter at once. Permanent(nil) is nil.
func Permanent(err error) error { return withVerdict(err, dispatch.Dead) }

// RetryAfter wraps a handler's error to schedule the next attempt after d, instead of the
// usual backoff. The failure counts as an attempt. It does so even if err is nil.
func RetryAfter(d time.Duration, err error) error { return withDelay(err, dispatch.RetryAfter, d) }

// Outage wraps a handler's error to say that a service it needs is down, and that the
// event is not at fault. The failure does not count as an attempt. The consumer then tries
// one event at a time, 100 ms to 10 seconds apart, until the handler succeeds again.
// Outage(nil) is nil.
func Outage(err error) error { return withVerdict(err, dispatch.Outage) }

// Later wraps a handler's error to postpone the event by delay. This does not count as an
// attempt. Later events of the same aggregate wait for it, and all other events continue.
// The event is postponed even if err is nil.
func Later(err error, delay time.Duration) error { return withDelay(err, dispatch.Later, delay) }

// Throttled wraps a handler's error to say that the receiver is overloaded, for example
// because it sent Retry-After. The failure does not count as an attempt. The event is
// retried after the given delay, but never sooner than one second.
//
// If two aggregates in a row are throttled, the whole consumer waits that long. Once a throttled
// event has succeeded, Do calls are spaced, and speed up gradually as they succeed. The event is
// postponed even if err is nil.
func Throttled(err error, delay time.Duration) error {
	return withDelay(err, dispatch.Throttled, max(delay, time.Second))
}

// withVerdict says what kind of failure err is, if it is one.
func withVerdict(err error, kind dispatch.Verdict) error {
	if err == nil {
		return nil
	}
	return &verdictError{err, kind, 0}
}

// withDelay asks for another call after a delay, which needs no error as its reason.
func withDelay(err error, kind dispatch.Verdict, delay time.Duration) error {
	if err == nil {
		err = fmt.Errorf("the handler asked for a delay of %v", delay)
	}
	return &verdictError{err, kind, delay}
}

// failure is a handler that did not succeed with an event. It keeps what the
// handler's error says and not the error: an error is foreign code, which is
// asked once, where its panic is caught.
type failure struct {
	dispatch.Failure
	abandoned bool // the handler never returned and is left behind
	isBusy    bool // a database of the handler's own was locked
}

func (f *failure) Error() string { return f.Status }

func failureOf(event *outbox.Record, r dispatch.Result) *failure {
	return &failure{Failure: dispatch.Failure{Result: r, Event: event}}
}

func newFailure(event *outbox.Record, err error, stack string) (f *failure) {
	f = failureOf(event, dispatch.Result{Status: fmt.Sprint(err), Stack: stack}) // Sprint survives an Error that panics
	defer func() {
		if p := recover(); p != nil {
			f.Verdict, f.Stack = dispatch.Failed, string(debug.Stack())
		}
	}()
	switch {
	case errors.Is(err, store.ErrUnavailable):
		f.Verdict = dispatch.DatabaseError
	case isTransient(err):
		f.Verdict, f.isBusy = dispatch.DatabaseError, sqlcode.Of(err)&0xff == sqlite3.SQLITE_BUSY
	default:
		var worst worstVerdict
		errors.As(err, &worst)
		f.Verdict, f.After = worst.verdict, min(max(worst.delay, 0), maxDelay)
	}
	return f
}

// isTransient reports whether err is trouble of any SQLite file that ends by itself. The
// file may be the log's, through a pool of the handler's own. Other codes, such as of
// a file that is missing, may stay for ever, and say something about the event.
func isTransient(err error) bool {
	switch sqlcode.Of(err) & 0xff {
	case sqlite3.SQLITE_BUSY, sqlite3.SQLITE_FULL, sqlite3.SQLITE_NOMEM:
		return true
	}
	return false
}

// errGoexit is the failure of a handler that ended its goroutine.
var errGoexit = errors.New("handler ended its goroutine (runtime.Goexit)")

// panicError is the failure of a handler that panicked.
func panicError(p any) error {
	if err, ok := p.(error); ok {
		return fmt.Errorf("handler panicked: %w", err)
	}
	return fmt.Errorf("handler panicked: %v", p)
}

// maxDelay bounds what a handler can ask for.
const maxDelay = 30 * 24 * time.Hour

// asEventFailure returns the failure that ended a batch, nil when the batch says
// nothing about its events.
func asEventFailure(err error) *failure {
	f, ok := errors.AsType[*failure](err)
	if !ok || f.Verdict == dispatch.DatabaseError || store.IsUnavailable(err) {
		return nil
	}
	return f
}
