package process

import (
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestMemoryIsReleasedOnceAfterWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var allocated, calls atomic.Uint64
		stop := make(chan struct{})
		defer close(stop)
		go watchForIdle(stop, allocated.Load, func() { calls.Add(1) })
		for i, step := range []struct{ allocates, calls uint64 }{
			{0, 0}, {minWorkAllocBytes, 0}, {maxIdleAllocBytes, 0}, {100, 1}, {100, 1}, {maxIdleAllocBytes, 1}, {0, 1}, {minWorkAllocBytes, 1}, {0, 2},
		} {
			allocated.Add(step.allocates)
			time.Sleep(idleCheckInterval)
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
	TuneGCForMemory()
	metrics.Read(percent)
	require.Equal(t, uint64(300), percent[0].Value.Uint64())

	t.Setenv("GOGC", "")
	TuneGCForMemory()
	metrics.Read(percent)
	require.Equal(t, uint64(40), percent[0].Value.Uint64())
}

// TestOnlyASmallHeapTriples runs in a process of its own, because TuneGCForSpeed never ends.
func TestOnlyASmallHeapTriples(t *testing.T) {
	const role = "OUTLOG_TEST_COLLECT_LATE"
	if os.Getenv(role) == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), role+"=1", "GOGC=")
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}
	becomes := func(want uint64) {
		require.Eventually(t, func() bool {
			runtime.GC()
			percent := []metrics.Sample{{Name: "/gc/gogc:percent"}}
			metrics.Read(percent)
			return percent[0].Value.Uint64() == want
		}, testkit.Limit, time.Millisecond)
	}
	TuneGCForSpeed()
	becomes(200)
	large := make([]byte, 2*smallHeapBytes)
	becomes(100)
	runtime.KeepAlive(large)
	becomes(200)
}
