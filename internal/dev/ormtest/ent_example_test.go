package ormtest

import (
	"context"
	"errors"
	"testing"

	"entgo.io/ent/dialect"
	entsql "entgo.io/ent/dialect/sql"
	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/ormtest/ent"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// The folder ent has what `ent generate ./ent/schema` writes, without the packages that the client does not need.

// inTx is an ent driver that stays in a transaction of its caller.
type inTx struct{ dialect.Driver }

func (d inTx) Tx(context.Context) (dialect.Tx, error) { return dialect.NopTx(d), nil }

func entClient(tx entsql.ExecQuerier) *ent.Client {
	return ent.NewClient(ent.Driver(inTx{entsql.NewDriver(dialect.SQLite, entsql.Conn{ExecQuerier: tx})}))
}

// TestEntClient creates, updates, queries and deletes, in an Update and in an Apply handler.
func TestEntClient(t *testing.T) {
	ctx := t.Context()
	double := consumer.Apply("OrderPlaced", func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		return entClient(tx).Order.UpdateOneID(e.AggregateID).AddQty(e.Data).Exec(ctx)
	})
	n := outlogtest.New(t, outlogtest.Schema(`CREATE TABLE orders (id TEXT PRIMARY KEY, qty INTEGER) STRICT`),
		outlogtest.Handle(consumer.Options{Name: "double", Start: consumer.Beginning, Routes: []consumer.Route{double}}))
	place := func(id string, then error) error {
		return n.Update(ctx, func(tx *store.Tx) error {
			orders := entClient(tx).Order
			_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: id, Type: "OrderPlaced", Data: 2})
			return errors.Join(err, then,
				orders.CreateBulk(orders.Create().SetID(id).SetQty(1), orders.Create().SetID("draft").SetQty(1)).Exec(ctx),
				orders.UpdateOneID(id).SetQty(2).Exec(ctx),
				orders.DeleteOneID("draft").Exec(ctx))
		})
	}
	require.NoError(t, place("kept", nil))
	require.EqualError(t, place("undone", errors.New("no")), "no")
	n.Drain(ctx)
	orders, err := entClient(n.Store().Reader()).Order.Query().All(ctx)
	require.NoError(t, err)
	require.Len(t, orders, 1)
	require.Equal(t, "kept", orders[0].ID)
	require.Equal(t, 4, orders[0].Qty)
}
