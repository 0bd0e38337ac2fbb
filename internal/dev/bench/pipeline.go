package bench

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"outlog/node"
)

// openShop opens a node with both consumers.
func openShop(ctx context.Context, dir string, opts node.Options) (*node.Node, error) {
	nd, err := openNode(ctx, dir, opts)
	if err != nil {
		return nil, err
	}

	err = errors.Join(
		nd.Handle(consumerOptions(reserveConsumer, reserve)),
		nd.Handle(consumerOptions(notifyConsumer, notify)),
	)
	if err != nil {
		return nil, errors.Join(err, nd.Close())
	}
	return nd, nil
}

// awaitApplied waits until both consumers have applied the event at position.
func awaitApplied(ctx context.Context, nd *node.Node, position int64) error {
	return errors.Join(nd.WaitApplied(ctx, reserveConsumer, position), nd.WaitApplied(ctx, notifyConsumer, position))
}

// pipelineCallers is the number of goroutines that place orders, and equals the size of a full
// commit group. With only 64, all of them would be waiting for the disk a fifth of the time.
const pipelineCallers = 256

// placeFor places orders concurrently for the given duration, and returns their number. It keeps
// head at the highest position so far.
func placeFor(ctx context.Context, nd *node.Node, duration time.Duration, head *atomic.Int64) (int, error) {
	deadline := time.Now().Add(duration)
	var placed atomic.Int64
	err := runConcurrently(pipelineCallers, math.MaxInt, func(i int) error {
		// Place at least one order, because a ratio needs a rate above 0.
		if placed.Load() > 0 && time.Now().After(deadline) {
			return errStop
		}

		position, err := placeOrder(ctx, nd, i)
		placed.Add(1)
		storeMax(head, position)
		return err
	})
	return int(placed.Load()), err
}

// storeMax atomically raises dest to value, unless dest is already higher.
func storeMax(dest *atomic.Int64, value int64) {
	for {
		current := dest.Load()
		if value <= current || dest.CompareAndSwap(current, value) {
			return
		}
	}
}

// benchPipeline measures the throughput of a whole node, with relay and broker. Callers place
// orders for a fixed time, and the measurement ends when both consumers have applied them all.
func (b *Bench) benchPipeline(ctx context.Context) error {
	var lags []float64
	outlog := variant{"outlog", "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
		nd, err := openShop(ctx, dir, node.Options{})
		if err != nil {
			return s, err
		}

		err = withRunningNode(ctx, nd, func(ctx context.Context) error {
			var head atomic.Int64
			stop := watchLag(nd, &head, &lags)
			s, err = timed(func() (int, error) {
				n, err := placeFor(ctx, nd, b.size.pipelineTime, &head)
				return n, errors.Join(err, awaitApplied(ctx, nd, head.Load()))
			})
			stop()
			return err
		})
		return s, err
	}}

	appending := variant{"append alone", "orders/s", func(ctx context.Context, dir string) (s sample, err error) {
		nd, err := openNode(ctx, dir, node.Options{})
		if err != nil {
			return s, err
		}
		s, err = timed(func() (int, error) {
			return placeFor(ctx, nd, min(b.size.pipelineTime, 5*time.Second), new(atomic.Int64))
		})
		return s, errors.Join(err, nd.Close())
	}}

	results, err := b.compare(ctx, b.size.rounds, outlog, appending)
	if err != nil {
		return err
	}
	b.addFigures("pipeline",
		results.rates(outlog).atLeast(25_000),
		results.rates(appending),
		results.cpu(outlog, "per order"),
		results.ratio(outlog, appending),
		newFigure("most events behind", "events", lags),
	)
	return nil
}

// watchLag samples the consumers' lag every 50 ms. Calling stop appends the largest lag to lags.
func watchLag(nd *node.Node, head *atomic.Int64, lags *[]float64) (stop func()) {
	stopped := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		maxLag := int64(0)
		for {
			select {
			case <-stopped:
				*lags = append(*lags, float64(maxLag))
				return
			case <-time.After(50 * time.Millisecond):
			}

			headPosition := head.Load()
			for _, c := range nd.Status().Consumers {
				maxLag = max(maxLag, headPosition-c.Position)
			}
		}
	})
	return func() {
		close(stopped)
		wg.Wait()
	}
}
