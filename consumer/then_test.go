package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// handlerOptions returns the options of the consumer "c", which has a Do route for Placed events.
func handlerOptions(handler func(context.Context, placedEvent) error) consumer.Options {
	opts := baseOptions("c")
	opts.Routes = []consumer.Route{consumer.Do("Placed", handler)}
	return opts
}

// thenRecord lets a Do handler record the event's effect in its ending, which then returns the result of outcome.
func thenRecord(ctx context.Context, e placedEvent, outcome func(placedEvent) error) error {
	return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error { return recordThen("c", outcome)(ctx, tx, e) })
}

func TestThen(t *testing.T) {
	runInBubble(t, "records only for the call that succeeds", func(t *testing.T) {
		f := newFixture(t)
		f.run(nil, handlerOptions(func(ctx context.Context, e placedEvent) error {
			err := thenRecord(ctx, e, succeed)
			if e.Attempt == 1 {
				return errors.New("the receipt was not sent")
			}
			return err
		}))

		f.appendPlaced("a", "a")
		time.Sleep(time.Second)

		require.Equal(t, "a1 a2", f.effects("c"))
	})

	failures := map[string]func() error{"nil pointer": func() error { return (*url.Error)(nil) }}
	maps.Copy(failures, handlerFailures)
	for name, fail := range failures {
		runInBubble(t, "undoes a record that fails by "+name+", and calls the handler again", func(t *testing.T) {
			f := newFixture(t)
			f.run(nil, handlerOptions(func(ctx context.Context, e placedEvent) error {
				return thenRecord(ctx, e, func(e placedEvent) error {
					if e.Attempt == 1 {
						return fail()
					}
					return nil
				})
			}))

			f.appendPlaced("a")
			time.Sleep(time.Second)

			require.Equal(t, "a1", f.effects("c"))
			require.Equal(t, 1, f.count(`outlog_attempts WHERE error LIKE 'record the result: %'`))
		})
	}

	runInBubble(t, "records a success after the timeout", func(t *testing.T) {
		f := newFixture(t)
		opts := handlerOptions(func(ctx context.Context, e placedEvent) error {
			<-ctx.Done()
			return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
				return errors.Join(ctx.Err(), recordEffect(ctx, tx, "c", e))
			})
		})
		opts.HandlerTimeout = time.Second
		f.run(nil, opts)

		f.appendPlaced("a")
		time.Sleep(3 * time.Second)

		require.Equal(t, "a1", f.effects("c"))
		require.Zero(t, f.count(`outlog_parked`))
	})

	runInBubble(t, "records nothing for a handler that a stop has left behind", func(t *testing.T) {
		f := newFixture(t)
		var calls atomic.Int64
		opts := withPoll(handlerOptions(func(ctx context.Context, e placedEvent) error {
			e.AggregateID = fmt.Sprint("call", calls.Add(1), "-")
			time.Sleep(20 * time.Second)
			return thenRecord(ctx, e, succeed)
		}), time.Second)
		c, err := consumer.New(f.db, f.log, nil, opts)
		require.NoError(t, err)
		f.appendPlaced("a")

		firstRun, stop := context.WithTimeout(t.Context(), time.Second)
		defer stop()
		require.ErrorIs(t, c.Run(firstRun), consumer.ErrStuck)
		secondRun, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		require.NoError(t, c.Run(secondRun))

		require.Equal(t, "call2-1", f.effects("c"))
	})

	runInBubble(t, "is refused outside a running Do handler", func(t *testing.T) {
		f := newFixture(t)
		contexts := make(chan context.Context, 1)
		c, _ := f.run(nil, handlerOptions(func(ctx context.Context, _ placedEvent) error {
			contexts <- ctx
			return nil
		}))
		require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))

		require.ErrorContains(t, thenRecord(<-contexts, placedEvent{}, succeed), "running Do handler")
		require.ErrorContains(t, thenRecord(t.Context(), placedEvent{}, succeed), "running Do handler")
		require.Zero(t, f.count(`outlog_consumers WHERE has_endings`))
	})

	runInBubble(t, "keeps a skipped event skipped", func(t *testing.T) {
		f := newFixture(t)
		c, _ := f.run(nil, handlerOptions(func(ctx context.Context, e placedEvent) error {
			consumer.Report(ctx, consumer.Response{Skipped: true})
			return thenRecord(ctx, e, succeed)
		}))

		require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))

		require.Equal(t, "a1", f.effects("c"))
		require.Equal(t, 1, f.count(`outlog_inbox WHERE applied_at = 0`))
	})
}

func TestEndingsShareACommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const aggregates = 12
		f := newFixture(t)
		var mu sync.Mutex
		runs, transactions := map[string]int{}, map[*store.Tx]bool{}
		opts := handlerOptions(func(ctx context.Context, e placedEvent) error {
			time.Sleep(time.Second)
			return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
				mu.Lock()
				defer mu.Unlock()
				runs[e.AggregateID]++
				transactions[tx] = true

				if e.AggregateID == "a4" || e.AggregateID == "a8" {
					return consumer.Permanent(errors.Join(recordEffect(ctx, tx, "c", e), errors.New("no such account")))
				}
				return recordEffect(ctx, tx, "c", e)
			})
		})
		opts.Concurrency = aggregates
		f.run(nil, opts)

		// All handlers return while another writer has the turn.
		f.appendPlaced(numberedIDs("a", aggregates)...)
		time.Sleep(900 * time.Millisecond)
		require.NoError(t, f.db.Update(t.Context(), func(*store.Tx) error {
			time.Sleep(200 * time.Millisecond)
			return nil
		}))
		time.Sleep(time.Minute)

		require.Equal(t, aggregates-2, f.count(`effects`))
		require.Equal(t, 2, f.count(`outlog_parked WHERE state = 'dead'`))
		require.LessOrEqual(t, len(transactions), 5, "two that fail, and three that commit")
		for aggregate, count := range runs {
			require.LessOrEqual(t, count, 2, aggregate)
		}
	})
}

// BenchmarkEnding compares the two ways in which a Do handler can record its result.
func BenchmarkEnding(b *testing.B) {
	for _, aggregates := range []int{1, 32} {
		for _, way := range []string{"nothing", "Update", "Then"} {
			b.Run(fmt.Sprint(way, "/", aggregates), func(b *testing.B) {
				db, err := store.Open(b.Context(), store.Options{Path: emptyDB(b)})
				require.NoError(b, err)
				f := fixtureOnOpenDB(b, db)
				b.Cleanup(f.verifyAndClose)

				ids := make([]string, b.N)
				for i := range ids {
					ids[i] = fmt.Sprint(i % aggregates)
				}
				last := f.appendPlaced(ids...)

				opts := withPoll(handlerOptions(func(ctx context.Context, e placedEvent) error {
					switch way {
					case "Update":
						return db.Update(ctx, func(tx *store.Tx) error { return recordEffect(ctx, tx, "c", e) })
					case "Then":
						return thenRecord(ctx, e, succeed)
					}
					return nil
				}), time.Second)
				opts.Concurrency = aggregates

				b.ResetTimer()
				before := testkit.ProcessorTime(b)
				c, stop := f.run(nil, opts)
				for c.Status().Position < last {
					time.Sleep(10 * time.Millisecond)
				}
				stop()
				b.StopTimer()
				b.ReportMetric(float64(testkit.ProcessorTime(b)-before)/float64(b.N), "cpu-ns/op")
			})
		}
	}
}
