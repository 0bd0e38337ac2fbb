package dispatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLoweredConcurrencyEndsWithoutTimeouts(t *testing.T) {
	const timeout = 30 * time.Second
	s := newScheduler(&Settings{Schedule: Schedule{Concurrency: 8, Batch: 1}})
	s.concurrency.slots = 1
	s.concurrency.trialFailed = true
	timedOutAt := time.Now()
	s.concurrency.recordTimeout(timedOutAt, &request{startedAt: timedOutAt.Add(-timeout)}, &s.inFlight, false)

	s.tick(Now{Monotonic: timedOutAt.Add(19 * time.Minute)})
	require.Equal(t, 1, s.concurrency.slots)

	s.tick(Now{Monotonic: timedOutAt.Add(21 * time.Minute)})
	require.Equal(t, 8, s.concurrency.slots)
}
