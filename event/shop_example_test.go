package event_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// This file defines an event, appends it, and handles it.

const createTables = `
	CREATE TABLE orders (id TEXT PRIMARY KEY, qty INTEGER);
	CREATE TABLE reservations (order_id TEXT PRIMARY KEY, qty INTEGER);`

var orderPlaced = event.Define[int]("order", "OrderPlaced") // The payload is the quantity.

func placeOrder(ctx context.Context, n *node.Node, id string, qty int) error {
	return n.Update(ctx, func(tx *store.Tx) error { // Both rows commit, or neither does.
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES (?, ?)`, id, qty); err != nil {
			return err
		}
		_, err := n.Append(ctx, tx, orderPlaced.Event(id, qty))
		return err
	})
}

var stock = consumer.Options{Name: "stock", Start: consumer.Beginning, Routes: []consumer.Route{
	orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO reservations VALUES (?, ?)`, e.AggregateID, e.Data)
		return err
	}),
}}

func TestOrderReservesStock(t *testing.T) {
	n := outlogtest.New(t, outlogtest.Schema(createTables), outlogtest.Handle(stock),
		outlogtest.RepeatHandlers()) // Each handler runs twice, as after a crash.
	require.NoError(t, placeOrder(t.Context(), n.Node, "42", 2))
	n.Drain(t.Context())
	n.Applied("stock", outbox.Event{AggregateID: "42"})
}
