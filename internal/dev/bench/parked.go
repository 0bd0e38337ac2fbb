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
func (b *Bench) parked(ctx context.Context) error {
	n := b.size.log
	cases := []struct {
		name string
		fail bool
	}{
		{"1000 aggregates parked", true},
		{"no aggregate parked", false},
	}

	var sides []side
	for _, s := range cases {
		dir, err := os.MkdirTemp(b.opts.Dir, "parked-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		if err := parkSome(ctx, dir, s.fail, n); err != nil {
			return err
		}

		sides = append(sides, side{s.name, "events/s", func(ctx context.Context, to string) (sample, error) {
			if err := copyLog(dir, to); err != nil {
				return sample{}, err
			}
			return pass(ctx, to, reserve, n, mixed+n)
		}})
	}

	all, err := b.compare(ctx, b.size.rounds, sides...)
	if err != nil {
		return err
	}
	b.found("parked",
		all.rates(sides[0]),
		all.rates(sides[1]),
		all.ratio(sides[0], sides[1]).atLeast(0.95),
	)
	return nil
}

// setupEvents is the number of events that are handled before the measurement. Only every second
// one may fail, because a consumer pauses if all its events fail.
const mixed = 2000

var errPoison = errors.New("this order cannot be reserved")

// prepareParkedLog creates a log with setupEvents handled events, followed by n unhandled
// events. If fail is true, half of the handled events are dead.
func parkSome(ctx context.Context, dir string, fail bool, n int) error {
	if err := fill(ctx, dir, mixed); err != nil {
		return err
	}

	handle := func(ctx context.Context, tx *store.Tx, e consumer.Event[orderPlaced]) error {
		if fail && e.Data.Seq%2 == 0 {
			return consumer.Permanent(errPoison)
		}
		return reserve(ctx, tx, e)
	}
	_, err := pass(ctx, dir, handle, mixed, mixed)
	return errors.Join(err, fill(ctx, dir, n))
}

// timeConsumer times a consumer, without a broker, until its cursor reaches the position
// through. n is the number of events that it handles on the way.
func pass(ctx context.Context, dir string, h handler, n, through int) (s sample, err error) {
	nd, err := openNode(ctx, dir, node.Options{NoBroker: true})
	if err != nil {
		return s, err
	}
	if err := nd.Handle(consumerOf(reserver, h)); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = running(ctx, nd, func(ctx context.Context) error {
		s, err = timed(func() (int, error) {
			return n, until(ctx, func() bool { return nd.Status().Consumers[0].Position >= int64(through) })
		})
		return err
	})
	return s, err
}
