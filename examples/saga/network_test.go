package main

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
)

func TestMain(m *testing.M) {
	if os.Getenv(childVariable) != "" {
		main()
		return
	}
	m.Run()
}

// connectServices returns one node for each service, with stock and money for about 20 orders.
func connectServices(t *testing.T, injectFailure failureInjector) map[string]*outlogtest.Node {
	nodes := map[string]*outlogtest.Node{}
	for _, service := range allServices {
		handle := func(n *node.Node) error { return Saga{Node: n, InjectFailure: injectFailure}.Handle(service) }
		n := outlogtest.New(t, outlogtest.With(network{}.options(service)), outlogtest.Setup(handle), outlogtest.RepeatHandlers())
		require.NoError(t, Saga{Node: n.Node}.seedDatabase(t.Context(), 20, service))
		nodes[service] = n
	}

	outlogtest.Connect(nodes["orders"], nodes["stock"], nodes["payments"], nodes["shipping"])
	return nodes
}

func TestSeparateServicesBalanceTheirBooks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		nodes := connectServices(t, randomFailures(1))
		nodes["payments"].CrashAt(outlogtest.AfterHandler, 3)

		rng := rand.New(rand.NewPCG(1, 0))
		for i := range 20 {
			require.NoError(t, Saga{Node: nodes["orders"].Node}.Place(ctx, fmt.Sprint(i), randomOrder(rng)))
		}
		nodes["payments"].Reopen(ctx)
		nodes["orders"].Drain(ctx)

		byService := map[string]books{}
		for service, n := range nodes {
			b, err := Saga{Node: n.Node}.readBooks(ctx, service)
			require.NoError(t, err)
			byService[service] = b
		}
		require.NoError(t, balance(byService))
		require.NotEmpty(t, byService["orders"].Orders)

		byService["payments"] = books{Orders: byService["payments"].Orders[1:]}
		require.ErrorContains(t, balance(byService), "payments has served", "an order was shipped without payment")
	})
}

func TestEarlyRefusalWaitsForItsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		newSource := func(name string) *outlogtest.Node {
			return outlogtest.New(t, outlogtest.With(node.Options{NATS: network{}.options(name).NATS}))
		}
		orders, payments := newSource("orders"), newSource("payments")
		handle := func(n *node.Node) error { return Saga{Node: n}.Handle("stock") }
		stock := outlogtest.New(t, outlogtest.With(network{}.options("stock")), outlogtest.Setup(handle), outlogtest.RepeatHandlers())
		require.NoError(t, Saga{Node: stock.Node}.seedDatabase(t.Context(), 10, "stock"))
		outlogtest.Connect(orders, payments, stock)
		event := func(eventType string) outbox.Event {
			return outbox.Event{AggregateType: "order", AggregateID: "1", Type: eventType, Data: Order{SKU: "tea", Qty: 1}}
		}

		payments.MustAppend(event(PaymentRefused))
		time.Sleep(5 * time.Second)
		orders.MustAppend(event(OrderPlaced))
		stock.Drain(t.Context())

		stock.Appended(event(PaymentRefused), event(OrderPlaced), event(StockReserved), event(StockReleased))
	})
}

func TestOnlyAnOpenOrderBecomesOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var skew atomic.Int64
		now := func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
		orders := outlogtest.New(t, outlogtest.With(node.Options{Migrations: migrations("orders"), Now: now, NoBroker: true}),
			outlogtest.RepeatHandlers())
		saga := Saga{Node: orders.Node}
		require.NoError(t, saga.Handle("orders"))
		require.NoError(t, saga.Place(t.Context(), "shipped", Order{}))
		require.NoError(t, saga.Place(t.Context(), "stuck", Order{}))
		orders.MustAppend(outbox.Event{AggregateType: "order", AggregateID: "shipped", Type: OrderShipped, Data: Order{}})
		orders.Drain(t.Context())

		skew.Store(int64(sagaTimeout))
		orders.Drain(t.Context())

		var overdue string
		require.NoError(t, orders.Store().Reader().QueryRow(`SELECT group_concat(id) FROM orders WHERE overdue`).Scan(&overdue))
		require.Equal(t, "stuck", overdue)
	})
}

// TestProcesses runs what `go run ./examples/saga --processes` runs.
func TestProcesses(t *testing.T) {
	t.Parallel()
	network, err := newNetwork("")
	require.NoError(t, err)

	var out strings.Builder
	require.NoError(t, demo{seed: 7, orders: 40}.runProcesses(t.Context(), network, &out))

	require.Contains(t, out.String(), "4 kills")
	require.Contains(t, out.String(), "the books of all services agree")
}
