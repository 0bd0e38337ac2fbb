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

func benchmarkNew(b *testing.B, o node.Options) {
	var took []time.Duration
	for b.Loop() {
		t := &ending{TB: b, dir: b.TempDir()}
		began := time.Now()
		outlogtest.New(t, outlogtest.With(o), outlogtest.Schema(stockTable), stock())
		took = append(took, time.Since(began))
		t.end()
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Microseconds())/1000, "ms-median/New")
}

// ending is a test that ends when it is told to.
type ending struct {
	testing.TB
	dir     string
	cleanup []func()
}

func (e *ending) TempDir() string   { return e.dir }
func (e *ending) Cleanup(fn func()) { e.cleanup = append(e.cleanup, fn) }
func (e *ending) end() {
	for _, fn := range slices.Backward(e.cleanup) {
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
				e := &ending{TB: t, dir: t.TempDir()}
				n := outlogtest.New(e, outlogtest.Schema(stockTable), stock())
				if i%10 == 0 {
					n.MustAppend(placed("1", 1))
					n.Drain(t.Context())
				}
				e.end()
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
