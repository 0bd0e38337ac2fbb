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

// evil is an error whose methods panic, as those of a nil pointer do.
type evil struct{ wrapped error }

func (e *evil) Error() string { return e.wrapped.Error() }
func (e *evil) Unwrap() error { return e.wrapped }

func TestVerdicts(t *testing.T) {
	const maxDelay = 30 * 24 * time.Hour
	schedule := dispatch.Schedule{MaxAttempts: 3, BackoffMin: time.Second, BackoffMax: time.Minute}
	plain := errors.New("boom")
	for name, tc := range map[string]struct {
		err   error
		n     int
		kind  dispatch.Verdict
		state parked.State
		least time.Duration
		most  time.Duration
	}{
		"first":                {plain, 1, dispatch.Failed, "retrying", 0, time.Second},
		"second":               {plain, 2, dispatch.Failed, "retrying", 0, 2 * time.Second},
		"last":                 {plain, 3, dispatch.Failed, "dead", 0, 0},
		"permanent":            {fmt.Errorf("a: %w", consumer.Permanent(plain)), 1, dispatch.Dead, "dead", 0, 0},
		"retry after":          {fmt.Errorf("a: %w", consumer.RetryAfter(time.Hour, plain)), 1, dispatch.RetryAfter, "retrying", time.Hour, time.Hour},
		"retry after, last":    {consumer.RetryAfter(time.Hour, plain), 3, dispatch.RetryAfter, "dead", 0, 0},
		"retry after, never":   {consumer.RetryAfter(1<<62, plain), 1, dispatch.RetryAfter, "retrying", maxDelay, maxDelay},
		"retry after, past":    {consumer.RetryAfter(-time.Hour, plain), 1, dispatch.RetryAfter, "retrying", 0, 0},
		"permanent and after":  {consumer.Permanent(consumer.RetryAfter(time.Hour, plain)), 1, dispatch.Dead, "dead", 0, 0},
		"after and permanent":  {consumer.RetryAfter(time.Hour, consumer.Permanent(plain)), 1, dispatch.Dead, "dead", 0, 0},
		"after, twice":         {consumer.RetryAfter(time.Hour, consumer.RetryAfter(time.Minute, plain)), 1, dispatch.RetryAfter, "retrying", time.Hour, time.Hour},
		"joined":               {errors.Join(consumer.Later(plain, time.Hour), consumer.Permanent(plain)), 1, dispatch.Dead, "dead", 0, 0},
		"an error that panics": {(*evil)(nil), 1, dispatch.Failed, "retrying", 0, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			f := classify(tc.err)
			require.Equal(t, tc.kind, f.Verdict)
			require.True(t, f.CountsAsAttempt())
			require.NotEmpty(t, f.Status)
			for range 50 {
				f.Attempt = tc.n
				decision := schedule.Decide(f)
				require.Equal(t, tc.state, decision.State)
				require.GreaterOrEqual(t, decision.Delay, tc.least)
				require.LessOrEqual(t, decision.Delay, tc.most)
			}
		})
	}
	for name, err := range map[string]error{"outage": consumer.Outage(plain), "of the database": fmt.Errorf("x: %w", consumer.Permanent(store.ErrUnavailable))} {
		require.False(t, classify(err).CountsAsAttempt(), name)
	}
}

func classify(err error) *dispatch.Failure {
	result, _ := dispatch.ResultOfError(err, "")
	return &dispatch.Failure{Result: result}
}
