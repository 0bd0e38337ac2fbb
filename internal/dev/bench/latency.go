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
const perSecond = 1000

// benchLatency measures latency in an open loop. Orders start on a fixed schedule, even if
// earlier orders are slow, and each is measured from its scheduled time.
func (b *Bench) latency(ctx context.Context) error {
	modes := []struct {
		synchronous    string
		p50, p99, p999 float64 // goals in ms, or 0 for none
	}{
		{synchronous: "FULL", p50: 1, p99: 4, p999: 15},
		{synchronous: "NORMAL", p50: 0.5},
	}

	for _, m := range modes {
		var h histograms
		_, err := b.once(ctx, side{run: func(ctx context.Context, dir string) (s sample, err error) {
			h, err = openLoop(ctx, dir, m.synchronous, int(b.size.latency/time.Second)*perSecond)
			return s, err
		}})
		if err != nil {
			return err
		}

		scenario := "latency at " + m.synchronous
		b.found(scenario, percentiles("due to committed", h.commit, 0, 0, 0)...)
		tailRatio := float64(h.commit.ValueAtQuantile(99.9)) / float64(h.commit.ValueAtQuantile(99))
		b.found(scenario, one("due to committed, p99.9 / p99", ratio, tailRatio).atMost(5))
		b.found(scenario, percentiles("committed to both effects", h.effects, m.p50, m.p99, m.p999)...)
	}
	return nil
}

// newLatencyHistogram returns a histogram of microseconds, up to a minute, with 3 significant
// digits.
func newLatencyHistogram() *hdrhistogram.Histogram { return hdrhistogram.New(1, 60_000_000, 3) }

// percentiles returns the figures p50, p99 and p99.9 of a latency histogram, in ms. goals has
// the goal for each of the three, or 0 for none.
func percentiles(name string, h *hdrhistogram.Histogram, targets ...float64) (out []Figure) {
	for i, q := range []float64{50, 99, 99.9} {
		f := figure(fmt.Sprintf("%s, p%v", name, q), "ms", []float64{float64(h.ValueAtQuantile(q)) / 1000})
		out = append(out, f.atMost(targets[i]))
	}
	return out
}

// latencyHistograms hold microseconds.
type histograms struct {
	commit  *hdrhistogram.Histogram // from the order's scheduled time until Update returns
	effects *hdrhistogram.Histogram // from Update's return until both consumers have committed
}

// effectTracker records when the consumers have committed the effects of each order.
type clock struct {
	mu      sync.Mutex
	applied []time.Time // the later consumer's commit, by the order's sequence number
	left    int         // effects that are not committed yet
	done    chan struct{}
}

// trackedConsumer returns a consumer that runs handle, and reports each commit to the tracker.
// It uses a failpoint as the hook that runs after a commit.
func (c *clock) consumer(name string, h handler) consumer.Options {
	var batch []int
	o := consumerOf(name, func(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
		batch = append(batch, e.Data.Seq)
		return h(ctx, tx, e)
	})

	o.Failpoint = func(point string) error {
		if point == "consumer.after-commit" {
			c.committed(batch)
			batch = batch[:0]
		}
		return nil
	}
	return o
}

func (c *clock) committed(batch []int) {
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, i := range batch {
		c.applied[i] = now
	}
	if c.left > 0 {
		c.left -= len(batch)
		if c.left <= 0 {
			close(c.done)
		}
	}
}

// runOpenLoop places n orders on schedule, waits for their effects, and returns the latencies.
func openLoop(ctx context.Context, dir, synchronous string, n int) (h histograms, err error) {
	nd, err := openNode(ctx, dir, node.Options{Synchronous: synchronous})
	if err != nil {
		return h, err
	}

	c := &clock{applied: make([]time.Time, n), left: 2 * n, done: make(chan struct{})}
	err = errors.Join(nd.Handle(c.consumer(reserver, reserve)), nd.Handle(c.consumer(notifier, notify)))
	if err != nil {
		return h, errors.Join(err, nd.Close())
	}

	err = running(ctx, nd, func(ctx context.Context) error {
		if err := nd.Broker().WaitUp(ctx); err != nil {
			return err
		}
		due, committed, err := placeAtTimes(ctx, nd, n)
		if err != nil {
			return err
		}
		select {
		case <-c.done:
		case <-ctx.Done():
			return ctx.Err()
		}

		h = histograms{commit: newLatencyHistogram(), effects: newLatencyHistogram()}
		for i := range n {
			_ = h.commit.RecordValue(max(1, committed[i].Sub(due[i]).Microseconds()))
			_ = h.effects.RecordValue(max(1, c.applied[i].Sub(committed[i]).Microseconds()))
		}
		return nil
	})
	return h, err
}

// placeOnSchedule places n orders at ordersPerSecond, each in its own goroutine. It returns when
// each order was due, and when it was committed.
func placeAtTimes(ctx context.Context, nd *node.Node, n int) (due, committed []time.Time, err error) {
	due, committed = make([]time.Time, n), make([]time.Time, n)
	errs := make([]error, n)

	var wg sync.WaitGroup
	begin := time.Now().Add(100 * time.Millisecond)
	for i := range n {
		due[i] = begin.Add(time.Duration(i) * time.Second / perSecond)
		time.Sleep(time.Until(due[i]))
		wg.Go(func() {
			_, errs[i] = place(ctx, nd, i)
			committed[i] = time.Now()
		})
	}
	wg.Wait()
	return due, committed, errors.Join(errs...)
}
