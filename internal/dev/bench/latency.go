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

// perSecond is how many orders come in a second when latency is measured.
const perSecond = 1000

// latency measures an open loop: orders come at their own times, however the
// earlier ones fare, and each is measured from the time it was due.
func (b *Bench) latency(ctx context.Context) error {
	type targets struct{ p50, p99, p999 float64 }
	for _, m := range []struct {
		synchronous string
		targets
	}{{"FULL", targets{1, 4, 15}}, {"NORMAL", targets{p50: 0.5}}} {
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
		b.found(scenario, one("due to committed, p99.9 / p99", ratio, float64(h.commit.ValueAtQuantile(99.9))/float64(h.commit.ValueAtQuantile(99))).atMost(5))
		b.found(scenario, percentiles("committed to both effects", h.effects, m.p50, m.p99, m.p999)...)
	}
	return nil
}

// percentiles are figures of a histogram in µs, with their targets in ms.
func percentiles(name string, h *hdrhistogram.Histogram, targets ...float64) (out []Figure) {
	for i, q := range []float64{50, 99, 99.9} {
		f := figure(fmt.Sprintf("%s, p%v", name, q), "ms", []float64{float64(h.ValueAtQuantile(q)) / 1000})
		out = append(out, f.atMost(targets[i]))
	}
	return out
}

// histograms are in µs.
type histograms struct {
	commit  *hdrhistogram.Histogram // from when the order was due until Update returned
	effects *hdrhistogram.Histogram // from there until the later consumer has committed
}

// clock notes when the consumers have committed what.
type clock struct {
	mu      sync.Mutex
	applied []time.Time // by order, the later of both
	left    int         // effects to come
	done    chan struct{}
}

// consumer is a consumer whose handler and hook after commits tell the clock.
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

// openLoop places n orders at their times.
func openLoop(ctx context.Context, dir, synchronous string, n int) (h histograms, err error) {
	nd, err := openNode(ctx, dir, node.Options{Synchronous: synchronous})
	if err != nil {
		return h, err
	}
	c := &clock{applied: make([]time.Time, n), left: 2 * n, done: make(chan struct{})}
	if err := errors.Join(nd.Handle(c.consumer(reserver, reserve)), nd.Handle(c.consumer(notifier, notify))); err != nil {
		return h, errors.Join(err, nd.Close())
	}
	return h, running(ctx, nd, func(ctx context.Context) error {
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
		h = histograms{hdrhistogram.New(1, 60_000_000, 3), hdrhistogram.New(1, 60_000_000, 3)}
		for i := range n {
			_ = h.commit.RecordValue(max(1, committed[i].Sub(due[i]).Microseconds()))
			_ = h.effects.RecordValue(max(1, c.applied[i].Sub(committed[i]).Microseconds()))
		}
		return nil
	})
}

// placeAtTimes returns when each order was due and when it was committed.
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
