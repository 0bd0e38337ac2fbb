package manage_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

func TestDeadFixedRetried(t *testing.T) {
	var mail mailer
	ctx := manage.WithUser(testkit.Limited(t), "ann")
	n := outlogtest.New(t, mail.option())
	n.MustAppend(placed.Event("1", 1), placed.Event("1", 2), placed.Event("2", 3))
	n.Drain(ctx)

	dead := allFailures(t, n)
	require.Len(t, dead, 2)
	require.True(t, dead[0].Dead)
	require.Equal(t, "no address", dead[0].Error)
	require.Equal(t, 1, dead[0].Attempts)
	require.EqualValues(t, 1, dead[0].Waiting)
	require.Equal(t, "1", string(dead[0].Event.Payload))

	require.NoError(t, manage.Pause(ctx, n.Node, "mail", "repair"))
	mail.isFixed.Store(true)
	require.NoError(t, manage.Retry(ctx, n.Node, "mail", dead[0].Event.EventID))
	require.NoError(t, manage.Retry(ctx, n.Node, "mail", dead[0].Event.EventID), "a double click")
	require.NoError(t, manage.Discard(t.Context(), n.Node, "mail", dead[1].Event.EventID, "test order"))
	n.Reopen(ctx)
	n.Drain(ctx)
	require.False(t, allFailures(t, n)[0].Dead, "the retry and the pause survive a restart")

	require.NoError(t, manage.Resume(ctx, n.Node, "mail"))
	n.Drain(ctx)

	n.Applied("mail", placed.Event("1", 1), placed.Event("1", 2))
	require.Empty(t, allFailures(t, n))
	requireLibraryError(t, manage.Retry(ctx, n.Node, "mail", dead[0].Event.EventID), manage.ErrNotFailed, "finished")
	requireLibraryError(t, manage.Retry(ctx, n.Node, "mail", dead[1].Event.EventID), manage.ErrNotFailed, "discarded")
	require.Equal(t,
		[]string{"paused by ann (program)", "redriven by ann (program)", "discarded by program", "resumed by ann (program)"},
		actionsInHistory(t, n))
}

func TestLogSaysThatTheProgramHasActed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testkit.Lines
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true, Logger: log.Logger()}), new(mailer).option())
		synctest.Wait()

		require.NoError(t, manage.Pause(manage.WithUser(t.Context(), "ann"), n.Node, "mail", "stocktaking"))
		time.Sleep(time.Minute)

		require.Equal(t, 1, log.With("operator action"))
		require.Regexp(t, `"operator action by program".* what=paused .* user=ann`, log.String())
	})
}

func TestRefusedActionsChangeNothing(t *testing.T) {
	ctx := testkit.Limited(t)
	n := outlogtest.New(t, noBroker, new(mailer).option())
	n.MustAppend(placed.Event("1", 1))
	n.Drain(ctx)
	before := allFailures(t, n)
	id := before[0].Event.EventID

	t.Run("no name means all", func(t *testing.T) {
		for _, name := range []string{"", "mial", "*", "intake:invalid"} {
			for action, err := range everyAction(ctx, n.Node, name, id) {
				requireLibraryError(t, err, consumer.ErrUnknown, "%s at %q", action, name)
			}
		}
	})
	t.Run("no id means all", func(t *testing.T) {
		for _, id := range []string{"", "order/1", id[:10]} {
			requireLibraryError(t, manage.Retry(ctx, n.Node, "mail", id), manage.ErrNotFailed, id)
			requireLibraryError(t, manage.Discard(ctx, n.Node, "mail", id, "a reason"), manage.ErrNotFailed, id)
		}
	})
	t.Run("invalid arguments", func(t *testing.T) {
		requireLibraryError(t, manage.Discard(ctx, n.Node, "mail", id, " "), consumer.ErrInvalidOption)
		requireLibraryError(t, manage.Pause(ctx, n.Node, "mail", strings.Repeat("x", 1001)), consumer.ErrInvalidOption)
		requireLibraryError(t, manage.Reset(ctx, n.Node, "mail", consumer.ResetRequest{}), consumer.ErrInvalidOption)
	})
	t.Run("inside Update", func(t *testing.T) {
		var results map[string]error
		require.NoError(t, n.Update(ctx, func(*store.Tx) error {
			results = everyAction(ctx, n.Node, "mail", "an id that has not failed")
			return nil
		}))
		for action, err := range results {
			requireLibraryError(t, err, store.ErrNested, action)
		}
	})

	require.Equal(t, before, allFailures(t, n))
	require.Empty(t, actionsInHistory(t, n))
}

func TestActionsInHandlers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n *outlogtest.Node
		var inApply map[string]error
		var ownReset, otherPause, ownDiscard error
		apply := placed.Apply(func(ctx context.Context, _ *store.Tx, e consumer.Event[int]) error {
			inApply = everyAction(ctx, n.Node, "mail", e.ID)
			return nil
		})
		do := func(ctx context.Context, e consumer.Event[int]) error {
			if e.Attempt == 1 {
				return errors.New("not yet")
			}
			ownReset = manage.Reset(ctx, n.Node, "mail", consumer.ResetRequest{To: "now"})
			ownDiscard = manage.Discard(ctx, n.Node, "mail", e.ID, "a reason")
			otherPause = manage.Pause(ctx, n.Node, "stock", "")
			return nil
		}
		n = outlogtest.New(t, noBroker, doConsumer("mail", do),
			outlogtest.Handle(consumer.Options{Name: "stock", Start: consumer.Beginning, Routes: []consumer.Route{apply}}))

		n.MustAppend(placed.Event("1", 1))
		n.Drain(t.Context())

		require.NotEmpty(t, inApply)
		for action, err := range inApply {
			requireLibraryError(t, err, store.ErrNested, action)
		}
		requireLibraryError(t, ownReset, consumer.ErrEffectsRunning)
		requireLibraryError(t, ownDiscard, consumer.ErrEffectsRunning)
		require.NoError(t, otherPause)
		n.Applied("mail", placed.Event("1", 1))
	})
}

func TestNoActionReachesAnEventThatWaitsForItsTime(t *testing.T) {
	const postponed = 2
	other := event.Define[int]("order", "Other")

	for _, isSetAside := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			ctx := t.Context()
			start := time.Now()
			var calls, earlyCalls atomic.Int32
			mail := doConsumer("mail", func(_ context.Context, e consumer.Event[int]) error {
				if e.Data == postponed && time.Since(start) < time.Second {
					return consumer.Later(nil, 5*time.Minute)
				}
				calls.Add(1)
				if time.Since(start) < 4*time.Minute {
					earlyCalls.Add(1)
				}
				return nil
			})
			n := outlogtest.New(t, noBroker, mail)
			reminder := placed.Event("1", 1)
			reminder.NotBefore = start.Add(5 * time.Minute)
			waiting := n.MustAppend(reminder)
			if !isSetAside { // A postponed event becomes a dead letter when its route is removed.
				waiting = append(waiting, n.MustAppend(placed.Event("2", postponed))...)
			}
			time.Sleep(time.Minute)
			if isSetAside {
				route := other.Do(func(context.Context, consumer.Event[int]) error { return nil })
				n.Deploy(ctx, noBroker, outlogtest.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{route}}))
				n.Drain(ctx)
			}

			require.Empty(t, allFailures(t, n))
			require.ErrorIs(t, manage.Retry(ctx, n.Node, "mail", waiting[0].ID), manage.ErrNotFailed, "the reminder")
			for _, e := range waiting {
				require.ErrorIs(t, manage.Discard(ctx, n.Node, "mail", e.ID, "a reason"), manage.ErrNotFailed)
			}
			count, err := manage.RetryAll(ctx, n.Node, "mail")
			require.NoError(t, err)
			require.Zero(t, count)
			require.NoError(t, manage.Resume(ctx, n.Node, "mail"))

			n.Deploy(ctx, noBroker, mail)
			time.Sleep(6 * time.Minute)
			require.Zero(t, earlyCalls.Load())
			require.EqualValues(t, len(waiting), calls.Load())
		})
	}
}

func TestFailingEventsAreListedAndRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		var isFixed atomic.Bool
		n := outlogtest.New(t, noBroker, doConsumer("mail", func(_ context.Context, e consumer.Event[int]) error {
			if e.Data == 0 || isFixed.Load() {
				return nil
			}
			return consumer.RetryAfter(time.Hour, errors.New("mailbox full"))
		}))
		n.MustAppend(placed.Event("0", 0), placed.Event("1", 1), placed.Event("2", 2), placed.Event("3", 3))
		time.Sleep(time.Minute)

		failing := allFailures(t, n)
		require.Len(t, failing, 3)
		require.False(t, failing[0].Dead)
		require.Equal(t, failing[1:2], listFailures(t, n.Node, manage.Filter{Aggregate: outbox.Aggregate{Type: "order", ID: "2"}}))
		require.Empty(t, listFailures(t, n.Node, manage.Filter{Aggregate: outbox.Aggregate{Type: "order"}}))

		require.NoError(t, manage.Discard(ctx, n.Node, "mail", failing[0].Event.EventID, "a reason"))
		isFixed.Store(true)
		count, err := manage.RetryAll(ctx, n.Node, "mail")
		n.Drain(ctx)

		require.NoError(t, err)
		require.Equal(t, 2, count)
		require.Empty(t, allFailures(t, n))
	})
}

func TestLoopMayActOnItsFailures(t *testing.T) {
	ctx := testkit.Limited(t)
	n := outlogtest.New(t, noBroker, new(mailer).option())
	n.MustAppend(placed.Event("1", 1), placed.Event("2", 2), placed.Event("3", 3))
	n.Drain(ctx)
	last := allFailures(t, n)[2]

	var seen []string
	for failure, err := range manage.Failures(ctx, n.Node, manage.Filter{Consumer: "mail"}) {
		require.NoError(t, err)
		seen = append(seen, failure.Event.AggregateID)
		require.NoError(t, manage.Retry(ctx, n.Node, "mail", failure.Event.EventID))
		n.Drain(ctx) // It dies again.
		if len(seen) == 1 {
			require.NoError(t, manage.Discard(ctx, n.Node, "mail", last.Event.EventID, "a reason"))
		}
	}

	require.Equal(t, []string{"1", "2"}, seen)
}

func TestFailuresOfAnUnknownConsumer(t *testing.T) {
	n := outlogtest.New(t, noBroker)

	var errs []error
	for _, err := range manage.Failures(t.Context(), n.Node, manage.Filter{Consumer: "mial"}) {
		errs = append(errs, err)
	}

	require.Len(t, errs, 1)
	requireLibraryError(t, errs[0], consumer.ErrUnknown)
}

// In a bubble only sleeps take time, so a consumer that waits for its poll would show.
func TestActionsTakeEffectAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isFixed atomic.Bool
		route := placed.Apply(func(context.Context, *store.Tx, consumer.Event[int]) error {
			if isFixed.Load() {
				return nil
			}
			return consumer.Permanent(errors.New("no such article"))
		})
		n := outlogtest.New(t, noBroker, outlogtest.Handle(consumer.Options{
			Name: "stock", Start: consumer.Beginning, Poll: time.Minute, Routes: []consumer.Route{route},
		}))
		id := n.MustAppend(placed.Event("1", 1))[0].ID
		n.Drain(t.Context())
		isFixed.Store(true)

		require.NoError(t, manage.Retry(t.Context(), n.Node, "stock", id))
		synctest.Wait()

		n.Applied("stock", placed.Event("1", 1))
	})
}
