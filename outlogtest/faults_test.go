package outlogtest_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

func update(n *outlogtest.Node, events ...outbox.Event) error {
	return n.Update(context.Background(), func(tx *store.Tx) error {
		_, err := n.Append(context.Background(), tx, events...)
		return err
	})
}

func TestDeliveriesTwiceAndLostAcks(t *testing.T) {
	t.Parallel()
	n := outlogtest.New(t, outlogtest.Schema(stockTable), stock())
	n.DuplicateDeliveries(true)
	n.LoseAcks(2)
	for i := range 3 {
		n.MustAppend(placed("1", i))
		n.Drain(testkit.Limited(t))
	}
	n.Applied("stock", placed("1", 0), placed("1", 1), placed("1", 2))
	once(t, n, 0, 1, 2)
}

func TestFailures(t *testing.T) {
	t.Parallel()
	n := outlogtest.New(t, outlogtest.Schema(stockTable), stock())
	n.FailAppend(2)
	require.NoError(t, update(n, placed("1", 1)))
	require.ErrorIs(t, update(n, placed("1", 2)), outlogtest.ErrInjected)
	require.NoError(t, update(n, placed("1", 3)))
	n.FailCommit(2)
	require.NoError(t, update(n, placed("1", 4)))
	n.Drain(testkit.Limited(t)) // which commits more than once, and appends nothing
	undo := errors.New("undo")
	require.ErrorIs(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := n.Append(t.Context(), tx, placed("1", 5))
		return errors.Join(err, undo)
	}), undo)
	require.ErrorIs(t, update(n, placed("1", 6)), outlogtest.ErrInjected)
	require.NoError(t, update(n, placed("1", 7)))
	n.Drain(testkit.Limited(t))
	once(t, n, 1, 3, 4, 7)
}

// TestLostBroker: the log and the consumers go on, the stream follows when the
// broker is back.
func TestLostBroker(t *testing.T) {
	t.Parallel()
	for range 2 { // two bubbles share no timer
		synctest.Test(t, func(t *testing.T) {
			n := outlogtest.New(t, outlogtest.Schema(stockTable), stock())
			n.MustAppend(placed("1", 1))
			n.Drain(t.Context())
			restore := n.LoseBroker(t.Context())
			e := n.MustAppend(placed("1", 2))
			require.NoError(t, n.WaitApplied(t.Context(), "stock", e[0].Position))
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err := n.Node.Drain(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.ErrorContains(t, err, "relay is at position 1 of 2")
			require.ErrorContains(t, err, "interrupted on purpose")
			restore()
			n.Drain(t.Context())
			once(t, n, 1, 2)
			r, err := n.VerifyStream(t.Context())
			require.NoError(t, err)
			require.Equal(t, "2 events at their sequences, from 1 to 2", r.Detail)
		})
	}
	n := outlogtest.New(t)
	n.LoseBroker(t.Context()) // and the test ends
}

// TestCrash: whatever point the node crashes at, each event is applied once
// after it is opened again; the one whose commit did not come to be is not there.
func TestCrash(t *testing.T) {
	t.Parallel()
	for _, point := range []outlogtest.Point{outlogtest.BeforeCommit, outlogtest.AfterCommit, outlogtest.BeforePublish, outlogtest.AfterPublish,
		outlogtest.BeforeCursor, outlogtest.AfterHandler, outlogtest.AfterApply} {
		t.Run(string(point), func(t *testing.T) {
			t.Parallel()
			n := outlogtest.New(t, outlogtest.Schema(stockTable), stock())
			n.MustAppend(placed("1", 1))
			n.Drain(testkit.Limited(t))
			n.CrashAt(point, 1)
			err := update(n, placed("1", 2))
			want := []outbox.Event{placed("1", 1), placed("1", 2)}
			switch point {
			case outlogtest.BeforeCommit:
				require.ErrorIs(t, err, outlogtest.ErrCrashed)
				want = want[:1]
			case outlogtest.AfterCommit:
				require.ErrorIs(t, err, outlogtest.ErrCrashed)
			}
			n.Reopen(t.Context())
			n.Drain(testkit.Limited(t))
			n.Appended(want...)
			n.Applied("stock", want...)
			n.Reopen(t.Context()) // in order
			n.Drain(testkit.Limited(t))
			once(t, n, []int{1, 2}[:len(want)]...)
		})
	}
}

// TestDrainAfterACrash: it says so at once, also when the relay only waits for
// its broker and so does not notice.
func TestDrainAfterACrash(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := &failed{TB: t}
		n := outlogtest.New(f, outlogtest.Schema(stockTable), stock())
		n.Drain(t.Context())
		n.LoseBroker(t.Context())
		n.CrashAt(outlogtest.BeforeCommit, 1)
		require.ErrorIs(t, update(n, placed("1", 1)), outlogtest.ErrCrashed)
		begin := time.Now()
		n.Drain(t.Context())
		require.Equal(t, []string{"outlogtest: the node has crashed before store.before-commit: Reopen it first"}, f.text)
		require.Less(t, time.Since(begin), 10*time.Second)
		f.text = nil
		n.Reopen(t.Context())
		n.Drain(t.Context())
		require.Empty(t, f.text)
	})
}

// TestCrashAfterEffect: an effect outside the database happens at least once.
func TestCrashAfterEffect(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		n := outlogtest.New(t, outlogtest.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{
			consumer.Do("OrderPlaced", func(context.Context, consumer.Event[order]) error { calls.Add(1); return nil })}}))
		n.CrashAt(outlogtest.AfterEffect, 2)
		n.MustAppend(placed("1", 1))
		n.Drain(t.Context())
		n.MustAppend(placed("2", 2))
		n.Reopen(t.Context())
		n.Drain(t.Context())
		require.EqualValues(t, 3, calls.Load())
		n.Applied("mail", placed("1", 1), placed("2", 2))
	})
}
