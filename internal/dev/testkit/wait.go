package testkit

import (
	"context"
	"errors"
	"testing"
	"time"

	"outlog/internal/base/platform"
)

// Limit is the time-out for waiting on the behaviour under test. A loaded machine stays far
// below it.
const Limit = 2 * time.Minute

// LimitOrVirtual returns virtual in a synctest bubble, where a short limit is an exact assertion,
// and Limit in real time. It is for helpers that serve both kinds of test.
func LimitOrVirtual(virtual time.Duration) time.Duration {
	if platform.InBubble() {
		return virtual
	}
	return Limit
}

var errLimit = errors.New("the test has waited too long")

// Limited returns a context that is cancelled after the limit. It has no deadline, which would
// change what Node.Drain waits for. Virtual time has no limit.
func Limited(t testing.TB) context.Context {
	if platform.InBubble() {
		return t.Context()
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	timer := time.AfterFunc(Limit, func() { cancel(errLimit) })
	t.Cleanup(func() { timer.Stop() })
	return ctx
}

// Receive returns the next value of c, or fails the test after the limit. Call it on the test's
// goroutine.
func Receive[T any](t testing.TB, c <-chan T) (value T) {
	t.Helper()
	if platform.InBubble() {
		return <-c
	}
	select {
	case value = <-c:
	case <-time.After(Limit):
		t.Fatal(errLimit)
	}
	return value
}
