package outlogtest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

func serviceOptions(name string, sources ...string) node.Options {
	opts := node.Options{NATS: broker.NATS{Name: name}}
	for _, source := range sources {
		opts.Subscribe = append(opts.Subscribe, node.Subscription{Name: source, Start: consumer.Beginning})
	}
	return opts
}

func ball(hitsLeft int) outbox.Event {
	return outbox.Event{AggregateType: "ball", AggregateID: "1", Type: "Hit", Data: hitsLeft}
}

// returnsBalls replies to each event of another service, until no hit is left.
var returnsBalls = outlogtest.Setup(func(n *node.Node) error {
	reply := func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		if e.Headers["outlog_source"] == "" || e.Data == 0 {
			return nil
		}
		_, err := n.Append(ctx, tx, ball(e.Data-1))
		return err
	}
	return n.Handle(consumer.Options{Name: "player", Start: consumer.Beginning, Routes: []consumer.Route{consumer.Apply("Hit", reply)}})
})

func TestDrainWaitsForAllConnectedNodes(t *testing.T) {
	test := func(t *testing.T) {
		left := outlogtest.New(t, outlogtest.With(serviceOptions("left", "right")), returnsBalls)
		right := outlogtest.New(t, outlogtest.With(serviceOptions("right", "left")), returnsBalls)
		audience := outlogtest.New(t, outlogtest.With(serviceOptions("", "right")))
		outlogtest.Connect(left, right)
		outlogtest.Connect(audience, right)

		right.CrashAt(outlogtest.AfterHandler, 1)
		left.MustAppend(ball(4))
		right.Reopen(testkit.Limited(t))
		left.Drain(testkit.Limited(t))

		left.Applied("player", ball(4), ball(3), ball(2), ball(1), ball(0))
		right.Applied("player", ball(4), ball(3), ball(2), ball(1), ball(0))
		audience.Appended(ball(3), ball(1))
	}
	t.Run("real time", test)
	t.Run("synctest", func(t *testing.T) { synctest.Test(t, test) })
}

func TestNowIsTheTimeOfConnect(t *testing.T) {
	opts := serviceOptions("right", "left")
	opts.Subscribe[0].Start = consumer.Now
	right := outlogtest.New(t, outlogtest.With(opts))
	left := outlogtest.New(t, outlogtest.With(serviceOptions("left")))

	left.MustAppend(ball(1))
	outlogtest.Connect(left, right)
	left.MustAppend(ball(2))
	right.Drain(testkit.Limited(t))

	right.Appended(ball(2))
}

func TestDrainWaitsForTheTimerOfASource(t *testing.T) {
	var hour atomic.Int64
	opts := serviceOptions("left")
	opts.Now = func() time.Time { return atHour(int(hour.Load())) }
	left := outlogtest.New(t, outlogtest.With(opts))
	right := outlogtest.New(t, outlogtest.With(serviceOptions("right", "left")))
	outlogtest.Connect(right, left)

	delayed := ball(1)
	delayed.NotBefore = atHour(1)
	left.MustAppend(delayed)
	right.Drain(testkit.Limited(t))
	right.Appended()

	hour.Store(1)
	right.Drain(testkit.Limited(t))
	right.Appended(ball(1))
}

func TestMisspeltSourceFailsDrain(t *testing.T) {
	tb := &failureRecordingTB{TB: t}
	left := outlogtest.New(t, outlogtest.With(serviceOptions("left")))
	right := outlogtest.New(tb, outlogtest.With(serviceOptions("right", "lfet")))

	right.Drain(testkit.Limited(t))
	require.Empty(t, tb.takeMessages(), "a service can be tested alone")

	outlogtest.Connect(left, right)
	left.Drain(testkit.Limited(t))
	require.Equal(t, []string{`outlogtest: unknown source "lfet"; no connected node has that NATS.Name and a broker`}, tb.takeMessages())
}
