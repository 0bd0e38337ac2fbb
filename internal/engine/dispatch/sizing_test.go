package dispatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestLimitHalvesOnlyWhileNoRetrySucceeds: every 10 s a whole batch is refused.
func TestLimitHalvesOnlyWhileNoRetrySucceeds(t *testing.T) {
	for retried, want := range map[bool]int{true: 100, false: 25} {
		s, now := sizing{batch: 100}, time.Unix(1e9, 0)
		for range 9 {
			s.meetLimit(now, s.batch, 0)
			s.grow(now, 100, retried)
			now = now.Add(10 * time.Second)
		}
		require.Equal(t, want, s.batch)
	}
}

// TestEventsOfABatchAreDueTogether, so that they are one batch again.
func TestEventsOfABatchAreDueTogether(t *testing.T) {
	p := Policy{MaxAttempts: 3, BackoffMin: 10 * time.Second, BackoffMax: time.Hour}
	_, delay := p.AfterFailure(&Failure{Result: Result{Verdict: Throttled}, Attempt: 1, batched: true})
	require.Equal(t, p.BackoffMin, delay)
}
