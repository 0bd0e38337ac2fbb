package consumer_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// panickingError is an error whose methods panic, as those of a nil pointer do.
type panickingError struct{ wrapped error }

func (e *panickingError) Error() string { return e.wrapped.Error() }
func (e *panickingError) Unwrap() error { return e.wrapped }

func TestVerdicts(t *testing.T) {
	const maxDelay = 30 * 24 * time.Hour // the dispatcher's maxHandlerDelay
	schedule := dispatch.Schedule{MaxAttempts: 3, BackoffMin: time.Second, BackoffMax: time.Minute}
	plain := errors.New("boom")
	for name, tc := range map[string]struct {
		err          error
		attempt      int
		wantVerdict  dispatch.Verdict
		wantState    parked.State
		wantMinDelay time.Duration
		wantMaxDelay time.Duration
	}{
		"first": {
			err:          plain,
			attempt:      1,
			wantVerdict:  dispatch.Failed,
			wantState:    "retrying",
			wantMaxDelay: time.Second,
		},
		"second": {
			err:          plain,
			attempt:      2,
			wantVerdict:  dispatch.Failed,
			wantState:    "retrying",
			wantMaxDelay: 2 * time.Second,
		},
		"last": {err: plain, attempt: 3, wantVerdict: dispatch.Failed, wantState: "dead"},
		"permanent": {
			err:         fmt.Errorf("a: %w", consumer.Permanent(plain)),
			attempt:     1,
			wantVerdict: dispatch.Dead,
			wantState:   "dead",
		},
		"retry after": {
			err:          fmt.Errorf("a: %w", consumer.RetryAfter(time.Hour, plain)),
			attempt:      1,
			wantVerdict:  dispatch.RetryAfter,
			wantState:    "retrying",
			wantMinDelay: time.Hour,
			wantMaxDelay: time.Hour,
		},
		"retry after, last": {
			err:         consumer.RetryAfter(time.Hour, plain),
			attempt:     3,
			wantVerdict: dispatch.RetryAfter,
			wantState:   "dead",
		},
		"retry after, never": {
			err:          consumer.RetryAfter(1<<62, plain),
			attempt:      1,
			wantVerdict:  dispatch.RetryAfter,
			wantState:    "retrying",
			wantMinDelay: maxDelay,
			wantMaxDelay: maxDelay,
		},
		"retry after, past": {
			err:         consumer.RetryAfter(-time.Hour, plain),
			attempt:     1,
			wantVerdict: dispatch.RetryAfter,
			wantState:   "retrying",
		},
		"permanent and after": {
			err:         consumer.Permanent(consumer.RetryAfter(time.Hour, plain)),
			attempt:     1,
			wantVerdict: dispatch.Dead,
			wantState:   "dead",
		},
		"after and permanent": {
			err:         consumer.RetryAfter(time.Hour, consumer.Permanent(plain)),
			attempt:     1,
			wantVerdict: dispatch.Dead,
			wantState:   "dead",
		},
		"after, twice": {
			err:          consumer.RetryAfter(time.Hour, consumer.RetryAfter(time.Minute, plain)),
			attempt:      1,
			wantVerdict:  dispatch.RetryAfter,
			wantState:    "retrying",
			wantMinDelay: time.Hour,
			wantMaxDelay: time.Hour,
		},
		"joined": {
			err:         errors.Join(consumer.Later(plain, time.Hour), consumer.Permanent(plain)),
			attempt:     1,
			wantVerdict: dispatch.Dead,
			wantState:   "dead",
		},
		"an error that panics": {
			err:          (*panickingError)(nil),
			attempt:      1,
			wantVerdict:  dispatch.Failed,
			wantState:    "retrying",
			wantMaxDelay: time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			failure := classify(tc.err)
			require.Equal(t, tc.wantVerdict, failure.Verdict)
			require.True(t, failure.CountsAsAttempt())
			require.NotEmpty(t, failure.Status)

			for range 50 {
				failure.Attempt = tc.attempt
				decision := schedule.Decide(failure)
				require.Equal(t, tc.wantState, decision.State)
				require.GreaterOrEqual(t, decision.Delay, tc.wantMinDelay)
				require.LessOrEqual(t, decision.Delay, tc.wantMaxDelay)
			}
		})
	}
}

func TestOutagesCountAsNoAttempt(t *testing.T) {
	for name, err := range map[string]error{
		"declared by the handler": consumer.Outage(errors.New("boom")),
		"of the database":         fmt.Errorf("x: %w", consumer.Permanent(store.ErrUnavailable)),
	} {
		t.Run(name, func(t *testing.T) {
			require.False(t, classify(err).CountsAsAttempt())
		})
	}
}

func classify(err error) *dispatch.Failure {
	result, _ := dispatch.ResultOfError(err, "")
	return &dispatch.Failure{Result: result}
}
