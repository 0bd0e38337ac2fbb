package process

import (
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMemoryIsGivenBackOnceAfterWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var allocated, calls atomic.Uint64
		stop := make(chan struct{})
		defer close(stop)
		go afterWork(stop, allocated.Load, func() { calls.Add(1) })
		for i, step := range []struct{ allocates, calls uint64 }{
			{0, 0}, {workFrom, 0}, {idleBelow, 0}, {100, 1}, {100, 1}, {idleBelow, 1}, {0, 1}, {workFrom, 1}, {0, 2},
		} {
			allocated.Add(step.allocates)
			time.Sleep(idleLook)
			synctest.Wait()
			require.Equal(t, step.calls, calls.Load(), "step %d", i)
		}
	})
}

func TestGarbageIsLimitedUnlessGOGCIsSet(t *testing.T) {
	before := debug.SetGCPercent(300)
	defer debug.SetGCPercent(before)
	percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}

	t.Setenv("GOGC", "300")
	CollectEarly()
	metrics.Read(percent)
	require.Equal(t, uint64(300), percent[0].Value.Uint64())

	t.Setenv("GOGC", "")
	CollectEarly()
	metrics.Read(percent)
	require.Equal(t, uint64(40), percent[0].Value.Uint64())
}
