package outlogtest_test

import (
	"slices"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outlogtest"
)

// BenchmarkNew opens and ends nodes with a consumer; it reports the median of
// New alone.
func BenchmarkNew(b *testing.B) { benchmarkNew(b, node.Options{}) }

func BenchmarkNoBroker(b *testing.B) { benchmarkNew(b, node.Options{NoBroker: true}) }

func benchmarkNew(b *testing.B, opts node.Options) {
	var durations []time.Duration
	for b.Loop() {
		t := &manualCleanupTB{TB: b, dir: b.TempDir()}
		began := time.Now()
		outlogtest.New(t, outlogtest.With(opts), outlogtest.Schema(stockTable), stockConsumer())
		durations = append(durations, time.Since(began))
		t.runCleanups()
	}

	slices.Sort(durations)
	b.ReportMetric(float64(durations[len(durations)/2].Microseconds())/1000, "ms-median/New")
}

// manualCleanupTB is a test whose cleanups run when runCleanups is called.
type manualCleanupTB struct {
	testing.TB
	dir     string
	cleanup []func()
}

func (tb *manualCleanupTB) TempDir() string   { return tb.dir }
func (tb *manualCleanupTB) Cleanup(fn func()) { tb.cleanup = append(tb.cleanup, fn) }
func (tb *manualCleanupTB) runCleanups() {
	for _, fn := range slices.Backward(tb.cleanup) {
		fn()
	}
}

// TestNoLeak opens up to 500 nodes, a few at once, and sends an event through
// every tenth. When their tests have ended nothing runs that did not before.
func TestNoLeak(t *testing.T) {
	before := goleak.IgnoreCurrent()
	var tests sync.WaitGroup
	work := make(chan int)
	for range 8 {
		tests.Go(func() {
			for i := range work {
				tb := &manualCleanupTB{TB: t, dir: t.TempDir()}
				n := outlogtest.New(tb, outlogtest.Schema(stockTable), stockConsumer())
				if i%10 == 0 {
					n.MustAppend(teaOrder("1", 1))
					n.Drain(t.Context())
				}
				tb.runCleanups()
			}
		})
	}

	for i := range testkit.Sized(16, 500) {
		work <- i
	}
	close(work)
	tests.Wait()

	goleak.VerifyNone(t, before)
}
