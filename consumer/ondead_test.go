package consumer_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// reactingOptions returns the options of the consumer "c", whose Do route always fails.
func reactingOptions(reaction applyHandler[string]) consumer.Options {
	opts := withPoll(baseOptions("c"), time.Second)
	opts.MaxAttempts = 3
	decline := doRoute(func(placedEvent) error { return errors.New("the card is declined") })
	opts.Routes = []consumer.Route{decline.OnDead(consumer.Apply("Placed", reaction))}
	return opts
}

func (f *consumerFixture) retryDeadLetter() {
	f.t.Helper()
	count, err := admin.Redrive(f.t.Context(), f.db, admin.Selector{All: true}, "")
	require.NoError(f.t, err)
	require.Equal(f.t, 1, count)
	time.Sleep(5 * time.Second)
}

func TestOnDead(t *testing.T) {
	runInBubble(t, "runs once with the cause, and leaves the event dead", func(t *testing.T) {
		f := newFixture(t)
		events := make(chan placedEvent, 2)
		f.run(nil, reactingOptions(recordThen("c", func(e placedEvent) error {
			events <- e
			return nil
		})))

		f.appendPlaced("a")
		time.Sleep(time.Second)
		f.retryDeadLetter()

		require.Equal(t, "a1", f.effects("c"))
		require.Equal(t, 1, f.count(`outlog_parked WHERE state = 'dead' AND last_error = 'the card is declined'`))
		event := <-events
		require.Equal(t, "the card is declined", event.LastError)
		require.Equal(t, 3, event.Attempt)
		require.Equal(t, "a", event.Data)
	})

	runInBubble(t, "does not take a conflict with an earlier success for a failure", func(t *testing.T) {
		f := newFixture(t)
		opts := reactingOptions(recordThen("c", succeed))
		pay := consumer.Do("Placed", func(ctx context.Context, e placedEvent) error {
			return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
				_, err := f.log.Append(ctx, tx, outbox.Event{AggregateType: "payment", AggregateID: e.AggregateID, Type: "Paid", Data: tx.Now()})
				return err
			})
		})
		opts.Routes = []consumer.Route{pay.OnDead(consumer.Apply("Placed", recordThen("c", succeed)))}
		opts.Clear = func(context.Context, *store.Tx, int64) error { return nil }
		f.run(nil, opts)
		f.appendPlaced("a")
		time.Sleep(time.Second)

		require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := consumer.RequestReset(t.Context(), tx, "c", consumer.ResetRequest{To: "beginning", Force: true}, tx.Now())
			return err
		}))
		time.Sleep(5 * time.Second)

		require.Equal(t, 1, f.count(`outlog_parked WHERE state = 'dead' AND last_error LIKE '%with other content%'`))
		require.Empty(t, f.effects("c"))
	})

	for name, fail := range handlerFailures {
		runInBubble(t, "runs at the next death after it has failed by "+name, func(t *testing.T) {
			f := newFixture(t)
			var isRepaired atomic.Bool
			var log testkit.Lines
			opts := reactingOptions(recordThen("c", func(placedEvent) error {
				if isRepaired.Load() {
					return nil
				}
				return fail()
			}))
			opts.Logger = log.Logger()
			f.run(nil, opts)

			f.appendPlaced("a")
			time.Sleep(time.Second)

			require.Empty(t, f.effects("c"))
			require.Equal(t, 1, f.count(`outlog_parked WHERE last_error LIKE 'its OnDead has failed too (%): the card is declined'`))
			require.Equal(t, 1, log.With("event is dead"))

			isRepaired.Store(true)
			f.retryDeadLetter()

			require.Equal(t, "a1", f.effects("c"))
		})
	}

	t.Run("refuses routes that do not fit", func(t *testing.T) {
		f := newFixture(t)
		ignore := func(context.Context, *store.Tx, placedEvent) error { return nil }
		do, apply := doRoute(succeed), consumer.Apply("Placed", ignore)

		for name, route := range map[string]consumer.Route{
			"Do as the reaction":      do.OnDead(do),
			"two reactions":           do.OnDead(apply).OnDead(apply),
			"no reaction":             do.OnDead(consumer.Route{}),
			"Apply as the receiver":   apply.OnDead(apply),
			"another type":            do.OnDead(consumer.Apply("Cancelled", ignore)),
			"only one aggregate type": do.OnDead(apply.For("order", nil)),
		} {
			opts := baseOptions("c")
			opts.Routes = []consumer.Route{route}

			_, err := consumer.New(f.db, f.log, nil, opts)

			require.ErrorIs(t, err, consumer.ErrInvalidOption, name)
		}
	})
}
