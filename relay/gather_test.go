package relay

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestGatherer(t *testing.T) {
	const windows, windowTime = 10_000, 200 * time.Microsecond

	// pauses returns how many of the windows were followed by a pause.
	pauses := func(t *testing.T, events int, isOvertaken, isWriting bool) (count int) {
		synctest.Test(t, func(t *testing.T) {
			g := gatherer{isWriting: func() bool { return isWriting }}
			for range windows {
				time.Sleep(windowTime)
				start := time.Now()
				g.afterWindow(t.Context(), events, windowTime, isOvertaken)

				require.LessOrEqual(t, time.Since(start), 3*time.Millisecond)
				if time.Since(start) > 0 {
					count++
				}
			}
		})
		return count
	}

	t.Run("pauses while the application keeps writing", func(t *testing.T) {
		require.Equal(t, windows, pauses(t, 1, true /* isOvertaken */, true /* isWriting */))
	})
	t.Run("never pauses after a lone event", func(t *testing.T) {
		require.Zero(t, pauses(t, 1, false /* isOvertaken */, true /* isWriting */))
	})
	t.Run("never pauses after a large window", func(t *testing.T) {
		require.Zero(t, pauses(t, 100, true /* isOvertaken */, true /* isWriting */))
	})
	t.Run("rarely pauses while callers await their effects", func(t *testing.T) {
		require.Less(t, pauses(t, 1, true /* isOvertaken */, false /* isWriting */), windows/1000)
	})
}
