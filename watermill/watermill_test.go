package watermill_test

import (
	"context"
	"errors"
	"testing"
	"time"

	wm "github.com/ThreeDotsLabs/watermill"
	"github.com/ThreeDotsLabs/watermill/components/delay"
	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
	"outlog/watermill"
)

// startNode returns a node that runs until the test ends.
func startNode(t *testing.T) *node.Node {
	t.Helper()
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir()})
	require.NoError(t, err)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		require.NoError(t, testkit.Receive(t, ended))
		require.NoError(t, n.Close())
	})
	return n
}

// TestWatermillsSuite is what Watermill asks of every Pub/Sub, with default options.
func TestWatermillsSuite(t *testing.T) {
	suite(t, watermill.Options{}, tests.Features{ConsumerGroups: true, Persistent: true})
}

// TestWatermillsSuiteInOrder is the same for topics that keep their order. There a nacked
// message holds up all others, so that the suite nacks fewer.
func TestWatermillsSuiteInOrder(t *testing.T) {
	topic := func(topic string, _ *message.Message) string { return topic }
	suite(t, watermill.Options{Key: topic}, tests.Features{ConsumerGroups: true, Persistent: true, GuaranteedOrder: true, ForceShort: true})
}

func suite(t *testing.T, o watermill.Options, f tests.Features) {
	bus := watermill.New(startNode(t), o)
	tests.TestPubSub(t, f, func(*testing.T) (message.Publisher, message.Subscriber) {
		return bus.Publisher(), bus.Subscriber("group")
	}, func(_ *testing.T, group string) (message.Publisher, message.Subscriber) {
		return bus.Publisher(), bus.Subscriber(group)
	})
}

// TestPublishInTransaction: messages are there if and only if the transaction commits.
func TestPublishInTransaction(t *testing.T) {
	n := startNode(t)
	bus := watermill.New(n, watermill.Options{})
	sub := bus.Subscriber("group")
	defer sub.Close()
	messages, err := sub.Subscribe(t.Context(), "OrderPlaced")
	require.NoError(t, err)
	undone := errors.New("undone")
	for _, end := range []error{undone, nil} {
		err := n.Update(t.Context(), func(tx *store.Tx) error {
			m := message.NewMessage(wm.NewUUID(), []byte(map[bool]string{true: `"committed"`, false: `"undone"`}[end == nil]))
			require.NoError(t, bus.PublisherIn(tx).Publish("OrderPlaced", m))
			return end
		})
		require.ErrorIs(t, err, end)
	}
	m := testkit.Receive(t, messages)
	require.Equal(t, `"committed"`, string(m.Payload))
	m.Ack()
}

// TestNackedMessageBecomesDead: a message that is nacked again and again becomes a dead letter,
// and the topic goes on. One with a delay comes at its time.
func TestNackedMessageBecomesDead(t *testing.T) {
	n := startNode(t)
	bus := watermill.New(n, watermill.Options{Consumer: consumer.Options{MaxAttempts: 3, BackoffMin: time.Millisecond}})
	sub := bus.Subscriber("group")
	defer sub.Close()
	messages, err := sub.Subscribe(t.Context(), "OrderPlaced")
	require.NoError(t, err)

	require.NoError(t, bus.Publisher().Publish("OrderPlaced", message.NewMessage("bad", nil)))
	for range 3 {
		m := testkit.Receive(t, messages)
		require.Equal(t, "bad", m.UUID)
		m.Nack()
	}

	// Watermill's metadata holds the time in whole seconds.
	due := time.Now().Truncate(time.Second).Add(2 * time.Second)
	late := message.NewMessage("late", []byte("x"))
	delay.Message(late, delay.Until(due))
	require.NoError(t, bus.Publisher().Publish("OrderPlaced", late))
	m := testkit.Receive(t, messages)
	require.Equal(t, "late", m.UUID)
	require.False(t, time.Now().Before(due))
	m.Ack()
	require.ErrorIs(t, n.WaitApplied(testkit.Limited(t), "group/OrderPlaced", 1), consumer.ErrParked)

	m = message.NewMessage("x", nil)
	m.Metadata.Set(delay.DelayedUntilKey, "tomorrow")
	require.ErrorContains(t, bus.Publisher().Publish("OrderPlaced", m), "tomorrow")
	require.ErrorIs(t, bus.Publisher().Publish("", message.NewMessage("x", nil)), outbox.ErrInvalidEvent)
}
