package outlogtest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// What is tested: an application with a table, an event and a consumer.

const shopTables = `CREATE TABLE orders (id TEXT PRIMARY KEY, sku TEXT) STRICT;
	CREATE TABLE parcels (order_id TEXT PRIMARY KEY) STRICT;`

type placedOrder struct {
	SKU string `json:"sku"`
}

var orderPlaced = event.Define[placedOrder]("order", "OrderPlaced")

func placeOrder(ctx context.Context, n *node.Node, id, sku string) error {
	return n.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES (?, ?)`, id, sku); err != nil {
			return err
		}
		_, err := n.Append(ctx, tx, orderPlaced.Event(id, placedOrder{sku}))
		return err
	})
}

// parcels returns a consumer that packs a parcel for each order, unless packer fails.
func parcels(packer func() error) consumer.Options {
	return consumer.Options{Name: "parcels", Start: consumer.Beginning, Routes: []consumer.Route{
		orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[placedOrder]) error {
			if err := packer(); err != nil {
				return err
			}
			_, err := tx.ExecContext(ctx, `INSERT INTO parcels VALUES (?)`, e.AggregateID)
			return err
		}),
	}}
}

func packs() error { return nil }

// Its tests.

func TestOrderIsPacked(t *testing.T) {
	t.Parallel()
	n := outlogtest.New(t, outlogtest.Schema(shopTables), outlogtest.Handle(parcels(packs)))
	if err := placeOrder(t.Context(), n.Node, "1", "tea"); err != nil {
		t.Fatal(err)
	}
	n.Drain(t.Context())
	n.Appended(orderPlaced.Event("1", placedOrder{"tea"}))
	n.Applied("parcels", outbox.Event{AggregateID: "1"})
}

func TestPackerIsLate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { // The minutes between attempts pass at once.
		back := time.Now().Add(5 * time.Minute)
		n := outlogtest.New(t, outlogtest.Schema(shopTables), outlogtest.Handle(parcels(func() error {
			if time.Now().Before(back) {
				return consumer.RetryAfter(time.Minute, errors.New("the packer is away"))
			}
			return nil
		})))
		if err := placeOrder(t.Context(), n.Node, "1", "tea"); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		n.Drain(ctx)
		n.Applied("parcels", outbox.Event{AggregateID: "1"})
		n.Dead("parcels")
	})
}

func TestCrashWhilePacking(t *testing.T) {
	t.Parallel()
	n := outlogtest.New(t, outlogtest.Schema(shopTables), outlogtest.Handle(parcels(packs)))
	n.CrashAt(outlogtest.AfterHandler, 1)
	if err := placeOrder(t.Context(), n.Node, "1", "tea"); err != nil {
		t.Fatal(err)
	}
	n.Reopen(t.Context())
	n.Drain(t.Context())
	n.Applied("parcels", outbox.Event{AggregateID: "1"}) // A second parcel would violate the primary key.
}
