package node_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestConsumersComeAndGo: while the node runs, a consumer is added, stopped and
// handled again at its place, and removed; the others do not notice.
func TestConsumersComeAndGo(t *testing.T) {
	n, _ := start(t, node.Options{}, recorder("a", "Placed"))
	first := appendOne(t, n, "1", "Placed", 1)
	waitApplied(t, n, "a", first.Position)

	require.NoError(t, n.Handle(recorder("b", "Placed")))
	waitApplied(t, n, "b", first.Position)
	require.ErrorIs(t, n.Handle(recorder("b", "Placed")), node.ErrInvalidOption)

	require.NoError(t, n.StopConsumer(t.Context(), "b"))
	require.ErrorIs(t, n.StopConsumer(t.Context(), "b"), node.ErrNoConsumer)
	second := appendOne(t, n, "1", "Placed", 2)
	waitApplied(t, n, "a", second.Position)
	require.Equal(t, []string{"1/1"}, effects(t, n, "b"), "it is stopped")

	require.NoError(t, n.Handle(recorder("b", "Placed")))
	waitApplied(t, n, "b", second.Position)
	require.Equal(t, []string{"1/1", "1/2"}, effects(t, n, "b"), "it goes on at its place")

	require.NoError(t, n.RemoveConsumer(t.Context(), "b"))
	require.ErrorIs(t, n.RemoveConsumer(t.Context(), "b"), consumer.ErrUnknown)
	require.NoError(t, n.Handle(recorder("b", "Placed")))
	waitApplied(t, n, "b", second.Position)
	require.Len(t, effects(t, n, "b"), 4, "it knows nothing of the removed one")
	require.Equal(t, []string{"1/1", "1/2"}, effects(t, n, "a"))
}

// TestStopConsumerWaitsForItsHandler: until the handler under way has returned,
// the name stays taken, so that a consumer never runs twice at once. Then it is free.
func TestStopConsumerWaitsForItsHandler(t *testing.T) {
	entered, leave := make(chan struct{}), make(chan struct{})
	slow := consumer.Options{Name: "slow", Start: consumer.Beginning, Routes: []consumer.Route{
		consumer.Do("Placed", func(context.Context, consumer.Event[placed]) error {
			close(entered)
			<-leave
			return nil
		})}}
	n, _ := start(t, node.Options{}, slow)
	e := appendOne(t, n, "1", "Placed", 1)
	testkit.Receive(t, entered)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, n.StopConsumer(ctx, "slow"), context.Canceled)
	require.ErrorIs(t, n.Handle(slow), node.ErrInvalidOption)
	close(leave)
	require.Eventually(t, func() bool { return n.Handle(slow) == nil }, testkit.Limit, time.Millisecond)
	waitApplied(t, n, "slow", e.Position) // close(entered) a second time would panic
}

// TestNowIsTheTimeOfHandle: a new consumer gets what is appended after Handle, even before it runs, and nothing earlier.
func TestNowIsTheTimeOfHandle(t *testing.T) {
	n, _ := start(t, node.Options{})
	appendOne(t, n, "1", "Placed", 1)
	late := recorder("late", "Placed")
	late.Start = consumer.Now
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error { // the consumer cannot register before this commits
		require.NoError(t, n.Handle(late))
		_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: placed{2}})
		return err
	}))
	waitApplied(t, n, "late", 2)
	require.Equal(t, []string{"1/2"}, effects(t, n, "late"))
}
