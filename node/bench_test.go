//go:build unix

package node_test

import (
	"context"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
)

// BenchmarkPipeline appends from 64 callers as fast as they can, at FULL, and
// waits until two consumers have applied everything:
//
//	go test ./node -run - -bench Pipeline -benchtime 100000x
func BenchmarkPipeline(b *testing.B) {
	n, _ := start(b, node.Options{}, recorder("a", "Placed"), recorder("b", "Placed"))
	b.ResetTimer()
	cpu := cpuTime()
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() {
			for i := range b.N/64 + 1 {
				appendOne(b, n, n.Store().NewID(), "Placed", i)
			}
		})
	}
	wg.Wait()
	appended := b.Elapsed()
	last := appendOne(b, n, "last", "Placed", 0)
	require.NoError(b, n.WaitApplied(context.Background(), "a", last.Position))
	require.NoError(b, n.WaitApplied(context.Background(), "b", last.Position))
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "events/s")
	b.ReportMetric(float64(b.N)/appended.Seconds(), "appends/s")
	b.ReportMetric(float64((cpuTime()-cpu).Microseconds())/float64(b.N), "cpu-µs/event")
}

// cpuTime returns the processor time that the process has used.
func cpuTime() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
