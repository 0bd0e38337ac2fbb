package subscription_test

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/subscription"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

// These tests follow docs/go/services.md, which quotes them.

type Order struct{ Qty int }

var (
	orderPlaced   = event.Define[Order]("order", "OrderPlaced")
	stockReserved = event.Define[Order]("order", "StockReserved")
	orderPaid     = event.Define[Order]("order", "OrderPaid")

	withReservations = outlogtest.Schema(`CREATE TABLE reservations (order_id TEXT, paid INTEGER DEFAULT 0)`)
)

// withInventory adds the consumer that handles one machine's share of the orders.
func withInventory(start consumer.Start, machine, machines uint32) outlogtest.Option {
	return outlogtest.Setup(func(n *node.Node) error {
		reserve := func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
			if _, err := tx.ExecContext(ctx, `INSERT INTO reservations (order_id) VALUES (?)`, e.AggregateID); err != nil {
				return err
			}
			_, err := n.Append(ctx, tx, stockReserved.Event(e.AggregateID, e.Data))
			return err
		}
		route := orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
			if crc32.ChecksumIEEE([]byte(e.AggregateID))%machines != machine {
				return nil // another machine's order
			}
			return reserve(ctx, tx, e)
		})
		return n.Handle(consumer.Options{Name: "inventory", Start: start, Routes: []consumer.Route{route, orderPaid.Apply(markPaid)}})
	})
}

func markPaid(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
	count, err := store.Affected(tx.ExecContext(ctx, `UPDATE reservations SET paid = 1 WHERE order_id = ?`, e.AggregateID))
	if err == nil && count == 0 {
		return consumer.Later(errors.New("the order has not arrived yet"), time.Second)
	}
	return err
}

func optionsOf(name string, sources ...string) node.Options {
	opts := node.Options{NATS: broker.NATS{Name: name}}
	for _, source := range sources {
		opts.Subscribe = append(opts.Subscribe, node.Subscription{Name: source, Start: consumer.Beginning})
	}
	return opts
}

func queryText(t *testing.T, n *outlogtest.Node, query string) (text string) {
	require.NoError(t, n.Store().Reader().QueryRow(query).Scan(&text))
	return text
}

func requireReply(t *testing.T, ordersOptions, inventoryOptions node.Options) {
	handlers := withInventory(consumer.Beginning, 0, 1)

	orders := outlogtest.New(t, outlogtest.With(ordersOptions))
	inventory := outlogtest.New(t, outlogtest.With(inventoryOptions), withReservations, handlers)
	outlogtest.Connect(orders, inventory)

	orders.MustAppend(orderPlaced.Event("42", Order{Qty: 2}))
	orders.Drain(t.Context()) // drains both
	orders.Appended(orderPlaced.Event("42", Order{Qty: 2}), stockReserved.Event("42", Order{Qty: 2}))
}

func TestGuideInOneTest(t *testing.T) {
	requireReply(t, optionsOf("orders", "inventory"), optionsOf("inventory", "orders"))
}

func startServer(t *testing.T) (url string) {
	nats := must(server.NewServer(&server.Options{Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoSigs: true}))
	nats.Start()
	t.Cleanup(nats.Shutdown)
	require.True(t, nats.ReadyForConnections(testkit.Limit))
	return nats.ClientURL()
}

func TestGuideOnAServer(t *testing.T) {
	cluster := startServer(t)
	orders := optionsOf("orders", "inventory")
	orders.NATS.URL, orders.NATS.Subject = cluster, "orders"

	opts := node.Options{
		Dir:       "data",
		NATS:      broker.NATS{URL: cluster, Name: "inventory", Subject: "inventory"},
		Subscribe: []node.Subscription{{Name: "orders", Start: consumer.Beginning}},
	}
	requireReply(t, orders, opts)
}

func TestGuideWithListeners(t *testing.T) {
	const ordersToken, inventoryToken = "the-token-of-orders", "the-token-of-inventory"
	ordersAddress, inventoryAddress := testkit.FreeAddress(t), testkit.FreeAddress(t)
	orders := optionsOf("orders", "inventory")
	orders.NATS.Listen, orders.NATS.Token = ordersAddress, ordersToken
	orders.Subscribe[0].NATS = broker.NATS{URL: "nats://" + inventoryAddress, Token: inventoryToken}

	opts := node.Options{
		Dir:  "data",
		NATS: broker.NATS{Name: "inventory", Listen: inventoryAddress, Token: inventoryToken},
		Subscribe: []node.Subscription{{
			Name:  "orders",
			Start: consumer.Beginning,
			NATS:  broker.NATS{URL: "nats://" + ordersAddress, Token: ordersToken},
		}},
	}
	requireReply(t, orders, opts)
}

func TestGuideEarlyEvent(t *testing.T) {
	orders := outlogtest.New(t, outlogtest.With(optionsOf("orders")))
	payments := outlogtest.New(t, outlogtest.With(optionsOf("payments")))
	inventory := outlogtest.New(t, outlogtest.With(optionsOf("inventory", "orders", "payments")),
		withReservations, withInventory(consumer.Beginning, 0, 1))
	outlogtest.Connect(orders, payments, inventory)

	payments.MustAppend(orderPaid.Event("42", Order{}))
	isPostponed := func() bool { return queryText(t, inventory, `SELECT count(*) FROM outlog_parked`) == "1" }
	require.Eventually(t, isPostponed, testkit.Limit, time.Millisecond)
	orders.MustAppend(orderPlaced.Event("42", Order{}))
	orders.Drain(t.Context())

	require.Equal(t, "1", queryText(t, inventory, `SELECT paid FROM reservations`))
}

func TestGuideFakeClock(t *testing.T) {
	testkit.OnlyWhole(t)
	var elapsed atomic.Int64
	ctx, start := testkit.Limited(t), time.Now()
	withClock := func(opts node.Options) outlogtest.Option {
		opts.Now = func() time.Time { return start.Add(time.Duration(elapsed.Load())) }
		return outlogtest.With(opts)
	}
	orders := outlogtest.New(t, withClock(optionsOf("orders")))
	payments := outlogtest.New(t, withClock(optionsOf("payments")))
	inventory := outlogtest.New(t, withClock(optionsOf("inventory", "orders", "payments")),
		withReservations, withInventory(consumer.Beginning, 0, 1))
	outlogtest.Connect(orders, payments, inventory)

	payments.MustAppend(orderPaid.Event("42", Order{}))
	orders.MustAppend(orderPlaced.Event("42", Order{}))
	inventory.Drain(ctx)            // The payment may have come first.
	elapsed.Add(int64(time.Minute)) // Options.Now adds this to a fixed time.
	inventory.Drain(ctx)

	require.Equal(t, "1", queryText(t, inventory, `SELECT paid FROM reservations`))
}

func TestGuideSplit(t *testing.T) {
	var skew atomic.Int64
	ctx, opts := testkit.Limited(t), optionsOf("")
	opts.Now = func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
	orders := outlogtest.New(t, outlogtest.With(opts), withReservations, withInventory(consumer.Beginning, 0, 1))
	delayed := orderPlaced.Event("delayed", Order{})
	delayed.NotBefore = time.Now().Add(day)
	orders.MustAppend(orderPlaced.Event("before", Order{}), delayed)
	orders.Drain(ctx)

	// Steps 1 and 2: name the stream, and run the new service without its consumer.
	opts.NATS.Name = "orders"
	orders.Deploy(ctx, outlogtest.With(opts), withInventory(consumer.Beginning, 0, 1))
	inventory := outlogtest.New(t, outlogtest.With(optionsOf("inventory", "orders")), withReservations)
	outlogtest.Connect(orders, inventory)
	orders.MustAppend(orderPlaced.Event("during", Order{}))

	// Steps 3 and 4: drain, compare the sequences, and copy the table.
	orders.Drain(ctx)
	require.Equal(t, orders.Status().Relay.StreamSeq, must(subscription.ReadStatuses(ctx, inventory.Store().Reader()))[0].Sequence)
	copyTable := queryText(t, orders, `SELECT 'INSERT INTO reservations VALUES ' || group_concat(format('(%Q, 0)', order_id)) FROM reservations`)

	// Steps 5 and 6: move the consumer.
	inventory.Deploy(ctx, outlogtest.With(optionsOf("inventory", "orders")), outlogtest.Schema(copyTable), withInventory(consumer.Now, 0, 1))
	opts.Subscribe = optionsOf("orders", "inventory").Subscribe
	orders.Deploy(ctx, outlogtest.With(opts))
	require.NoError(t, orders.RemoveConsumer(ctx, "inventory"))

	orders.MustAppend(orderPlaced.Event("after", Order{}))
	orders.Drain(ctx)
	skew.Store(int64(day))
	orders.Drain(ctx)
	require.Equal(t, "before,during,after,delayed", queryText(t, inventory, `SELECT group_concat(order_id) FROM reservations`))
	require.Equal(t, "4", queryText(t, orders, `SELECT count(*) FROM outbox WHERE type = 'StockReserved'`))
}

func TestGuideSharedWork(t *testing.T) {
	orders := outlogtest.New(t, outlogtest.With(optionsOf("orders", "inventory-0", "inventory-1")))
	for machine := range uint32(2) {
		opts := optionsOf(fmt.Sprint("inventory-", machine), "orders")
		outlogtest.Connect(orders, outlogtest.New(t, outlogtest.With(opts), withReservations, withInventory(consumer.Beginning, machine, 2)))
	}

	for id := range 20 {
		orders.MustAppend(orderPlaced.Event(fmt.Sprint(id), Order{}))
	}
	orders.Drain(t.Context())

	const fromReplies = ` FROM outbox WHERE type = 'StockReserved'`
	require.Equal(t, "20", queryText(t, orders, `SELECT count(*)`+fromReplies))
	require.Equal(t, "20", queryText(t, orders, `SELECT count(DISTINCT headers ->> 'causation_id')`+fromReplies))
	require.Equal(t, "2", queryText(t, orders, `SELECT count(DISTINCT headers ->> 'outlog_source')`+fromReplies))
}
