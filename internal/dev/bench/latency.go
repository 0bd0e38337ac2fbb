package bench

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"outlog/consumer"
	"outlog/node"
	"outlog/store"
)

// ordersPerSecond is the load while latency is measured.
const ordersPerSecond = 1000

// benchLatency measures latency in an open loop. Orders start on a fixed schedule, even if
// earlier orders are slow, and each is measured from its scheduled time.
func (b *Bench) benchLatency(ctx context.Context) error {
	modes := []struct {
		synchronous    string
		p50, p99, p999 float64 // goals in ms, or 0 for none
	}{
		{synchronous: "FULL", p50: 1, p99: 4, p999: 15},
		{synchronous: "NORMAL", p50: 0.5},
	}

	for _, mode := range modes {
		var latencies latencyHistograms
		_, err := b.runOnce(ctx, variant{run: func(ctx context.Context, dir string) (s sample, err error) {
			latencies, err = runOpenLoop(ctx, dir, mode.synchronous, int(b.size.latencyTime/time.Second)*ordersPerSecond)
			return s, err
		}})
		if err != nil {
			return err
		}

		scenario := "latency at " + mode.synchronous
		b.addFigures(scenario, percentiles("due to committed", latencies.commit, noGoal, noGoal, noGoal)...)
		tailRatio := float64(latencies.commit.ValueAtQuantile(99.9)) / float64(latencies.commit.ValueAtQuantile(99))
		b.addFigures(scenario, singleFigure("due to committed, p99.9 / p99", ratioUnit, tailRatio).atMost(5))
		b.addFigures(scenario, percentiles("committed to both effects", latencies.effects, mode.p50, mode.p99, mode.p999)...)
	}
	return nil
}

// newLatencyHistogram returns a histogram of microseconds, up to a minute, with 3 significant
// digits.
func newLatencyHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, 60_000_000, 3) }

// noGoal is the goal of a figure that is only reported.
const noGoal = 0

// percentiles returns the figures p50, p99 and p99.9 of a latency histogram, in ms. goals has
// the goal for each of the three, or 0 for none.
func percentiles(name string, h *hdrhistogram.Histogram, goals ...float64) (out []Figure) {
	for i, q := range []float64{50, 99, 99.9} {
		f := newFigure(fmt.Sprintf("%s, p%v", name, q), "ms", []float64{float64(h.ValueAtQuantile(q)) / 1000})
		out = append(out, f.atMost(goals[i]))
	}
	return out
}

// latencyHistograms hold microseconds.
type latencyHistograms struct {
	commit  *hdrhistogram.Histogram // from the order's scheduled time until Update returns
	effects *hdrhistogram.Histogram // from Update's return until both consumers have committed
}

// effectTracker records when the consumers have committed the effects of each order.
type effectTracker struct {
	mu        sync.Mutex
	appliedAt []time.Time // the later consumer's commit, by the order's sequence number
	remaining int         // effects that are not committed yet
	done      chan struct{}
}

// trackedConsumer returns a consumer that runs handle, and reports each commit to the tracker.
// It uses a failpoint as the hook that runs after a commit.
func (t *effectTracker) trackedConsumer(name string, handle handler) consumer.Options {
	var batch []int
	opts := consumerOptions(name, func(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
		batch = append(batch, e.Data.Seq)
		return handle(ctx, tx, e)
	})

	opts.Engine.Failpoint = func(point string) error {
		if point == "consumer.after-commit" {
			t.recordCommit(batch)
			batch = batch[:0]
		}
		return nil
	}
	return opts
}

// recordCommit notes that a consumer has just committed the orders with these sequence numbers. It
// closes t.done when no effect is outstanding.
func (t *effectTracker) recordCommit(batch []int) {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, i := range batch {
		t.appliedAt[i] = now
	}
	if t.remaining > 0 {
		t.remaining -= len(batch)
		if t.remaining <= 0 {
			close(t.done)
		}
	}
}

// runOpenLoop places n orders on schedule, waits for their effects, and returns the latencies.
func runOpenLoop(ctx context.Context, dir, synchronous string, n int) (latencies latencyHistograms, err error) {
	nd, err := openNode(ctx, dir, node.Options{Synchronous: synchronous})
	if err != nil {
		return latencies, err
	}

	tracker := &effectTracker{appliedAt: make([]time.Time, n), remaining: 2 * n, done: make(chan struct{})}
	err = errors.Join(
		nd.Handle(tracker.trackedConsumer(reserveConsumer, reserve)),
		nd.Handle(tracker.trackedConsumer(notifyConsumer, notify)),
	)
	if err != nil {
		return latencies, errors.Join(err, nd.Close())
	}

	err = withRunningNode(ctx, nd, func(ctx context.Context) error {
		if err := nd.Broker().WaitUp(ctx); err != nil {
			return err
		}
		due, committed, err := placeOnSchedule(ctx, nd, n)
		if err != nil {
			return err
		}
		select {
		case <-tracker.done:
		case <-ctx.Done():
			return ctx.Err()
		}

		latencies = latencyHistograms{commit: newLatencyHistogram(), effects: newLatencyHistogram()}
		for i := range n {
			_ = latencies.commit.RecordValue(max(1, committed[i].Sub(due[i]).Microseconds()))
			_ = latencies.effects.RecordValue(max(1, tracker.appliedAt[i].Sub(committed[i]).Microseconds()))
		}
		return nil
	})
	return latencies, err
}

// placeOnSchedule places n orders at ordersPerSecond, each in its own goroutine. The results hold
// each order's scheduled time and commit time.
func placeOnSchedule(ctx context.Context, nd *node.Node, n int) (due, committed []time.Time, err error) {
	due, committed = make([]time.Time, n), make([]time.Time, n)
	errs := make([]error, n)

	var wg sync.WaitGroup
	start := time.Now().Add(100 * time.Millisecond)
	for i := range n {
		due[i] = start.Add(time.Duration(i) * time.Second / ordersPerSecond)
		time.Sleep(time.Until(due[i]))
		wg.Go(func() {
			_, errs[i] = placeOrder(ctx, nd, i)
			committed[i] = time.Now()
		})
	}
	wg.Wait()
	return due, committed, errors.Join(errs...)
}
