package services

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/internal/dev/testkit"
	"outlog/node"
)

func TestIdleSourceRefillsAWipedServer(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	ctx, address := testkit.Limited(t), testkit.FreeAddress(t)
	server, _ := startServer(t, address, "")
	admin := connect(t, "nats://"+address)
	orders, err := node.Open(ctx, node.Options{Dir: t.TempDir(), NATS: broker.NATS{URL: "nats://" + address, Name: "orders"}})
	require.NoError(t, err)
	defer orders.Close()
	require.NoError(t, errors.Join(createEffectsTable(ctx, orders), orders.Start(ctx), placeOrder(ctx, orders, "1")))
	hasOrderAndReminder := func() error {
		stream, err := admin.Stream(t.Context(), "OUTLOG_orders")
		if err != nil {
			return err
		}
		if count := stream.CachedInfo().State.Msgs; count != 2 {
			return fmt.Errorf("the stream has %d messages", count)
		}
		return nil
	}
	await(t, hasOrderAndReminder)
	require.NoError(t, orders.Drain(ctx))

	server.kill()
	startServer(t, address, "")

	await(t, hasOrderAndReminder)
}
