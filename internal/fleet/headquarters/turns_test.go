package headquarters

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// TestTurns queues more backlogs than can be stored in time, and then a single event.
func TestTurns(t *testing.T) {
	_, h := asked(t)
	synctest.Test(t, func(t *testing.T) {
		const round = 100 * time.Millisecond
		turns, began := newTurns(h.db), time.Now()
		go turns.run(t.Context())
		var sites sync.WaitGroup
		var written, refused atomic.Int64
		for range 50 {
			sites.Go(func() {
				if !turns.do(t.Context(), roundEvents, func() { written.Add(1); time.Sleep(round) }) {
					refused.Add(1)
				}
			})
		}
		synctest.Wait()
		require.True(t, turns.do(t.Context(), 1, func() {}))
		require.Less(t, time.Since(began), 2*round, "a live event does not wait for backlogs")
		sites.Wait()
		require.LessOrEqual(t, time.Since(began), longestWait+round, "each site has its answer in time")
		require.EqualValues(t, longestWait/round, written.Load(), "without other callers the sites have the writer")
		require.EqualValues(t, 50, written.Load()+refused.Load())
	})
}
