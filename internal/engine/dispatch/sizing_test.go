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

// TestRetriesGoAloneAfterASingleRefusal, and their size doubles with each success.
func TestRetriesGoAloneAfterASingleRefusal(t *testing.T) {
	s, now := sizing{batch: 8}, time.Unix(1e9, 0)
	s.meetLimit(now, 8, 0)
	now = now.Add(staysWhole)
	for _, n := range []int{8, 4, 2, 1} {
		require.Equal(t, n, s.batch)
		s.meetLimit(now, n, 0)
	}
	require.Equal(t, 8, s.batch)
	for _, most := range []int{1, 2, 4, 0} {
		require.Equal(t, most, s.retryMost)
		s.grow(now, 8, false)
		s.grow(now, 8, true)
	}
}
