package retention

import (
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

// TestThrottleKeepsUpWithTheLog: whatever share of the time the deletions need, up to a third, rounds do not grow for ever.
func TestThrottleKeepsUpWithTheLog(t *testing.T) {
	for _, share := range []float64{0.001, 0.04, 0.06, 0.1, 0.33} {
		synctest.Test(t, func(t *testing.T) {
			var p pruneThrottle
			var took time.Duration
			for range 50 {
				began := time.Now()
				for work := time.Duration(share * float64(took+time.Second)); work > 0; work -= 20 * time.Millisecond {
					step := min(work, 20*time.Millisecond)
					time.Sleep(step)
					require.NoError(t, p.pause(t.Context(), step))
				}
				took = time.Since(began)
				p.recordRound(took, time.Second)
				require.Less(t, took, 2*time.Minute, share)
				if share < 0.01 {
					require.Zero(t, p.slowRounds)
				}
			}
		})
	}
}

func TestCommandPausesOnlyForAService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := pruneThrottle{commandDBPath: filepath.Join(t.TempDir(), "outlog.db")}
		began := time.Now()
		require.NoError(t, p.pause(t.Context(), time.Millisecond))
		require.Zero(t, time.Since(began))

		service, err := platform.Own(p.commandDBPath)
		require.NoError(t, err)
		defer service.Release()
		require.NoError(t, p.pause(t.Context(), time.Millisecond))
		require.Equal(t, normalPauseFactor*time.Millisecond, time.Since(began))
	})
}
