package node

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/mirror"
	"outlog/store"
)

func TestMirrorReportsNoMissingSource(t *testing.T) {
	const token = "a-token-of-sixteen-characters"
	origin, err := Open(t.Context(), Options{Dir: t.TempDir(), NATS: broker.NATS{Listen: "127.0.0.1:0", Token: token}})
	require.NoError(t, err)
	defer origin.Close()
	require.NoError(t, origin.Start(t.Context()))
	require.NoError(t, origin.Drain(t.Context()))

	url := "nats://outlog:" + token + "@" + origin.Broker().Listening()
	n, err := Open(t.Context(), Options{Dir: t.TempDir(), NATS: broker.NATS{URL: url}, Mirror: mirror.Options{Log: origin.Log().ID()}})
	require.NoError(t, err)
	defer n.Close()
	route := event.Define[int]("order", "Placed").Apply(func(context.Context, *store.Tx, consumer.Event[int]) error { return nil })
	require.NoError(t, n.Handle(consumer.Options{Name: "stats", Start: consumer.Beginning, Routes: []consumer.Route{route}}))
	require.NoError(t, n.Start(t.Context()))

	require.Eventually(t, func() bool { return n.Status().Consumers[0].Engine.SourceDown }, testkit.Limit, time.Millisecond)
	require.Zero(t, n.gatherFacts(t.Context(), time.Now()).StreamReadOutage)
}
