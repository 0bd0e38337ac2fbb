package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"time"

	"outlog/consumer"
	"outlog/node"
	"outlog/store"
)

// benchLarge measures whether a large log slows down appends, the relay or a consumer. It runs
// with ordered aggregate ids such as ULIDs, which are inserted at the end of their table, and
// with random ids, which are inserted anywhere.
func (b *Bench) large(ctx context.Context) error {
	n, part := b.size.large, b.size.log
	idKinds := []struct {
		name string
		make idMaker
	}{
		{"ordered ids", orderedID},
		{"random ids", randomID},
	}

	for _, ids := range idKinds {
		var l onLog
		measure := func(ctx context.Context, dir string) (s sample, err error) {
			l, err = b.measureLog(ctx, dir, ids.make)
			return s, err
		}
		if _, err := b.once(ctx, side{name: fmt.Sprintf("log of %d", n), run: measure}); err != nil {
			return err
		}

		over := fmt.Sprintf(" / on a log of %d", part)
		scenario := fmt.Sprintf("log of %d, %s", n, ids.name)
		b.found(scenario,
			one("appended at its end / at its beginning", ratio, l.slope),
			figure("relay", "events/s", l.relay.rates),
			figure("relay"+over, ratio, l.relay.ratios).atLeast(0.9),
			figure("consumer", "events/s", l.consumer.rates),
			figure("consumer"+over, ratio, l.consumer.ratios).atLeast(0.9),
			one("start to first publish", "ms", ms(l.service.first)).atMost(1000),
		)
		b.found(scenario, l.service.resident()...)
	}
	return nil
}

// largeLogResult holds the measurements of one large log.
type onLog struct {
	slope           float64 // the append rate at the log's end, divided by that at its beginning
	relay, consumer besideShort
	service         drain
}

// rateComparison holds each round's rate on the large log, and its ratio to the rate on a short
// log.
type besideShort struct{ rates, ratios []float64 }

func (r *besideShort) add(long, short sample) {
	r.rates = append(r.rates, long.rate())
	r.ratios = append(r.ratios, long.rate()/short.rate())
}

// measureLargeLog creates a large and a short log. In each round, the relay and a consumer each
// process a fresh copy of the short log, and the same number of further events of the large log.
// Finally it measures the service's start with the large log.
func (b *Bench) measureLog(ctx context.Context, dir string, id idMaker) (l onLog, err error) {
	part := b.size.log
	short, long := filepath.Join(dir, "short"), filepath.Join(dir, "long")
	if _, err = b.fillService(ctx, short, part, id); err != nil {
		return l, err
	}
	if l.slope, err = b.fillService(ctx, long, b.size.large, id); err != nil {
		return l, err
	}

	stages := []struct {
		to      *besideShort
		measure func(ctx context.Context, dir string, part int) (sample, error)
	}{
		{&l.relay, b.relayPart},
		{&l.consumer, b.consumePart},
	}
	for round := range b.size.rounds {
		again := filepath.Join(dir, fmt.Sprint("short-", round))
		if err := copyLog(short, again); err != nil {
			return l, err
		}

		for _, m := range stages {
			onShort, err := m.measure(ctx, again, part)
			if err != nil {
				return l, err
			}
			onLong, err := m.measure(ctx, long, part)
			if err != nil {
				return l, err
			}
			m.to.add(onLong, onShort)
		}
	}

	l.service, err = b.drain(ctx, long, part)
	return l, err
}

// openServiceLog opens the service's database, and adds the benchmark's tables.
func (b *Bench) openServiceLog(ctx context.Context, dir string, noBroker bool) (*node.Node, error) {
	// At shutdown, a relay must not publish the rest of the log, but a consumer finishes its batch.
	drain := time.Millisecond
	if noBroker {
		drain = 5 * time.Second
	}

	return node.Open(ctx, node.Options{
		Dir:          dir,
		NoBroker:     noBroker,
		DrainTimeout: drain,
		Logger:       slog.New(slog.DiscardHandler),
		Migrations:   []store.Migrations{b.opts.Service.Migrations, shopMigrations()},
	})
}

// timeRelayStep times the relay while it publishes the next count events of the log in dir.
func (b *Bench) relayPart(ctx context.Context, dir string, part int) (s sample, err error) {
	nd, err := b.openServiceLog(ctx, dir, false)
	if err != nil {
		return s, err
	}

	const selectCursor = `SELECT position FROM outlog_relay WHERE name = 'main'`
	return advance(ctx, nd, part, selectCursor, func() int64 { return nd.Status().Relay.Position })
}

// timeConsumerStep times a consumer while it applies the next count events of the log in dir.
func (b *Bench) consumePart(ctx context.Context, dir string, part int) (s sample, err error) {
	nd, err := b.openServiceLog(ctx, dir, true)
	if err != nil {
		return s, err
	}

	apply := func(ctx context.Context, tx *store.Tx, e consumer.Event[[]byte]) error {
		_, err := tx.ExecContext(ctx, insertReserved, e.ID, e.AggregateID, 1)
		return err
	}
	o := consumer.Options{
		Name:   reserver,
		Start:  consumer.Beginning,
		Routes: []consumer.Route{consumer.Apply(b.opts.Service.Placed("", 0).Type, apply)},
	}
	if err := nd.Handle(o); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	const selectCursor = `SELECT coalesce(max(position), 0) FROM outlog_consumers`
	return advance(ctx, nd, part, selectCursor, func() int64 { return nd.Status().Consumers[0].Position })
}

// timeCursor runs a node until cursor is count events past the stored position, which the query
// selectCursor returns. The timing begins when the cursor first moves.
func advance(
	ctx context.Context, nd *node.Node, part int, stored string, cursor func() int64,
) (s sample, err error) {
	var from int64
	if err := nd.Store().Reader().QueryRowContext(ctx, stored).Scan(&from); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = running(ctx, nd, func(ctx context.Context) error {
		if err := until(ctx, func() bool { return cursor() > from }); err != nil {
			return err
		}

		begin := cursor()
		s, err = timed(func() (int, error) {
			err := until(ctx, func() bool { return cursor() >= from+int64(part) })
			return max(1, int(cursor()-begin)), err
		})
		return err
	})
	return s, err
}
