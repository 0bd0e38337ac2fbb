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
func (b *Bench) benchLarge(ctx context.Context) error {
	n, shortSize := b.size.largeLogEvents, b.size.backlogEvents
	idKinds := []struct {
		name  string
		newID idMaker
	}{
		{"ordered ids", orderedID},
		{"random ids", randomID},
	}

	for _, ids := range idKinds {
		var result largeLogResult
		measure := func(ctx context.Context, dir string) (s sample, err error) {
			result, err = b.measureLargeLog(ctx, dir, ids.newID)
			return s, err
		}
		if _, err := b.runOnce(ctx, variant{name: fmt.Sprintf("log of %d", n), run: measure}); err != nil {
			return err
		}

		ratioSuffix := fmt.Sprintf(" / on a log of %d", shortSize)
		scenario := fmt.Sprintf("log of %d, %s", n, ids.name)
		b.addFigures(scenario,
			singleFigure("appended at its end / at its beginning", ratioUnit, result.appendRatio),
			newFigure("relay", "events/s", result.relay.rates),
			newFigure("relay"+ratioSuffix, ratioUnit, result.relay.ratios).atLeast(0.9),
			newFigure("consumer", "events/s", result.consumer.rates),
			newFigure("consumer"+ratioSuffix, ratioUnit, result.consumer.ratios).atLeast(0.9),
			singleFigure("start to first publish", "ms", milliseconds(result.service.firstPublish)).atMost(1000),
		)
		b.addFigures(scenario, result.service.memoryFigures()...)
	}
	return nil
}

// largeLogResult holds the measurements of one large log.
type largeLogResult struct {
	appendRatio     float64 // the append rate at the log's end, divided by that at its beginning
	relay, consumer rateComparison
	service         drainResult
}

// rateComparison holds each round's rate on the large log, and its ratio to the rate on a short
// log.
type rateComparison struct{ rates, ratios []float64 }

func (r *rateComparison) add(long, short sample) {
	r.rates = append(r.rates, long.rate())
	r.ratios = append(r.ratios, long.rate()/short.rate())
}

// measureLargeLog creates a large and a short log. In each round, the relay and a consumer each
// process a fresh copy of the short log, and the same number of further events of the large log.
// Finally it measures the service's start with the large log.
func (b *Bench) measureLargeLog(ctx context.Context, dir string, newID idMaker) (result largeLogResult, err error) {
	eventsPerRound := b.size.backlogEvents
	shortDir, largeDir := filepath.Join(dir, "short"), filepath.Join(dir, "long")
	if _, err = b.fillServiceLog(ctx, shortDir, eventsPerRound, newID); err != nil {
		return result, err
	}
	if result.appendRatio, err = b.fillServiceLog(ctx, largeDir, b.size.largeLogEvents, newID); err != nil {
		return result, err
	}

	stages := []struct {
		comparison *rateComparison
		measure    func(ctx context.Context, dir string, eventsPerRound int) (sample, error)
	}{
		{&result.relay, b.timeRelayStep},
		{&result.consumer, b.timeConsumerStep},
	}
	for round := range b.size.rounds {
		shortCopy := filepath.Join(dir, fmt.Sprint("short-", round))
		if err := copyLog(shortDir, shortCopy); err != nil {
			return result, err
		}

		for _, stage := range stages {
			onShort, err := stage.measure(ctx, shortCopy, eventsPerRound)
			if err != nil {
				return result, err
			}
			onLarge, err := stage.measure(ctx, largeDir, eventsPerRound)
			if err != nil {
				return result, err
			}
			stage.comparison.add(onLarge, onShort)
		}
	}

	// A relay step stops late on a busy machine, and may have left the service nothing to publish.
	unusedID := func(nd *node.Node, seq int) string { return newID(nd, b.size.largeLogEvents+seq) }
	if _, err := b.fillServiceLog(ctx, largeDir, 1, unusedID); err != nil {
		return result, err
	}

	result.service, err = b.measureDrain(ctx, largeDir, eventsPerRound)
	return result, err
}

// openServiceLog opens the service's database, and adds the benchmark's tables.
func (b *Bench) openServiceLog(ctx context.Context, dir string, noBroker bool) (*node.Node, error) {
	// With a broker, the relay is measured. It must stop at once, to leave events for the next
	// round. Without a broker, a consumer is measured, and it needs time to finish its batch.
	drainTimeout := time.Millisecond
	if noBroker {
		drainTimeout = 5 * time.Second
	}

	return node.Open(ctx, node.Options{
		Dir:          dir,
		NoBroker:     noBroker,
		DrainTimeout: drainTimeout,
		Logger:       slog.New(slog.DiscardHandler),
		Migrations:   []store.Migrations{b.opts.Service.Migrations, shopMigrations()},
	})
}

// timeRelayStep times the relay while it publishes the next count events of the log in dir.
func (b *Bench) timeRelayStep(ctx context.Context, dir string, count int) (s sample, err error) {
	const noBroker = false
	nd, err := b.openServiceLog(ctx, dir, noBroker)
	if err != nil {
		return s, err
	}

	const selectCursor = `SELECT position FROM outlog_relay WHERE name = 'main'`
	return timeCursor(ctx, nd, count, selectCursor, func() int64 { return nd.Status().Relay.Position })
}

// timeConsumerStep times a consumer while it applies the next count events of the log in dir.
func (b *Bench) timeConsumerStep(ctx context.Context, dir string, count int) (s sample, err error) {
	const noBroker = true
	nd, err := b.openServiceLog(ctx, dir, noBroker)
	if err != nil {
		return s, err
	}

	apply := func(ctx context.Context, tx *store.Tx, e consumer.Event[[]byte]) error {
		_, err := tx.ExecContext(ctx, insertReserved, e.ID, e.AggregateID, 1)
		return err
	}
	opts := consumer.Options{
		Name:   reserveConsumer,
		Start:  consumer.Beginning,
		Routes: []consumer.Route{consumer.Apply(b.opts.Service.NewOrderEvent("", 0).Type, apply)},
	}
	if err := nd.Handle(opts); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	const selectCursor = `SELECT coalesce(max(position), 0) FROM outlog_consumers`
	return timeCursor(ctx, nd, count, selectCursor, func() int64 { return nd.Status().Consumers[0].Position })
}

// timeCursor runs a node, and times a relay or consumer while it processes count more events. The
// query selectCursor returns its position before the start, and cursor returns its live position.
// The timing begins when that position first moves, to exclude the node's start.
func timeCursor(
	ctx context.Context, nd *node.Node, count int, selectCursor string, cursor func() int64,
) (s sample, err error) {
	var storedPosition int64
	if err := nd.Store().Reader().QueryRowContext(ctx, selectCursor).Scan(&storedPosition); err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = withRunningNode(ctx, nd, func(ctx context.Context) error {
		if err := pollUntil(ctx, func() bool { return cursor() > storedPosition }); err != nil {
			return err
		}

		startPosition := cursor()
		s, err = timed(func() (int, error) {
			err := pollUntil(ctx, func() bool { return cursor() >= storedPosition+int64(count) })
			return max(1, int(cursor()-startPosition)), err
		})
		return err
	})
	return s, err
}
