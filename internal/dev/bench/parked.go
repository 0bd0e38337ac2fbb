package bench

import (
	"context"
	"errors"
	"os"

	"outlog/consumer"
	"outlog/node"
	"outlog/store"
)

// benchParked measures whether aggregates with a dead event slow down the other aggregates.
func (b *Bench) benchParked(ctx context.Context) error {
	n := b.size.backlogEvents
	cases := []struct {
		name string
		fail bool
	}{
		{"1000 aggregates parked", true},
		{"no aggregate parked", false},
	}

	var variants []variant
	for _, c := range cases {
		dir, err := os.MkdirTemp(b.opts.Dir, "parked-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		if err := prepareParkedLog(ctx, dir, c.fail, n); err != nil {
			return err
		}

		variants = append(variants, variant{c.name, "events/s", func(ctx context.Context, runDir string) (sample, error) {
			if err := copyLog(dir, runDir); err != nil {
				return sample{}, err
			}
			return timeConsumer(ctx, runDir, reserve, n, setupEvents+n)
		}})
	}

	results, err := b.compare(ctx, b.size.rounds, variants...)
	if err != nil {
		return err
	}
	b.addFigures("parked",
		results.rates(variants[0]),
		results.rates(variants[1]),
		results.ratio(variants[0], variants[1]).atLeast(0.95),
	)
	return nil
}

// setupEvents is the number of events that are handled before the measurement. Only every second
// one may fail, because a consumer pauses if all its events fail.
const setupEvents = 2000

var errPoison = errors.New("this order cannot be reserved")

// prepareParkedLog creates a log with setupEvents handled events, followed by n unhandled
// events. If fail is true, half of the handled events are dead.
func prepareParkedLog(ctx context.Context, dir string, fail bool, n int) error {
	if err := fillLog(ctx, dir, setupEvents); err != nil {
		return err
	}

	handle := func(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
		if fail && e.Data.Seq%2 == 0 {
			return consumer.Permanent(errPoison)
		}
		return reserve(ctx, tx, e)
	}
	_, err := timeConsumer(ctx, dir, handle, setupEvents, setupEvents)
	return errors.Join(err, fillLog(ctx, dir, n))
}

// timeConsumer times a consumer, without a broker, until its cursor reaches the position
// through. n is the number of events that it handles on the way.
func timeConsumer(ctx context.Context, dir string, handle handler, n, through int) (s sample, err error) {
	nd, err := openNode(ctx, dir, node.Options{NoBroker: true})
	if err != nil {
		return s, err
	}
	if err := nd.Handle(consumerOptions(reserveConsumer, handle)); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = withRunningNode(ctx, nd, func(ctx context.Context) error {
		s, err = timed(func() (int, error) {
			return n, pollUntil(ctx, func() bool { return nd.Status().Consumers[0].Position >= int64(through) })
		})
		return err
	})
	return s, err
}
