package dispatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestEventsOfABatchAreDueTogether, so that they are one batch again.
func TestEventsOfABatchAreDueTogether(t *testing.T) {
	p := Policy{MaxAttempts: 3, BackoffMin: 10 * time.Second, BackoffMax: time.Hour}
	_, delay := p.AfterFailure(&Failure{Result: Result{Verdict: Throttled}, Attempt: 1, batched: true})
	require.Equal(t, p.BackoffMin, delay)
}
