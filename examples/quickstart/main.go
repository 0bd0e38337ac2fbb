// Quickstart is the shortest program that opens a node itself. It stores an order together with its event,
// and reserves its stock exactly once.
package main

import (
	"context"
	"embed"
	"log"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/store"
)

//go:embed *.sql
var files embed.FS
var migrations = []store.Migrations{{Table: "shop_migrations", FS: files}}

type Order struct{ Qty int }

var orderPlaced = event.Define[Order]("order", "OrderPlaced")

func main() {
	if err := run(context.Background(), "quickstart-data"); err != nil {
		log.Fatal(err)
	}
	log.Print("the order is placed, and its stock is reserved")
}

func run(ctx context.Context, dir string) error {
	n, err := node.Open(ctx, node.Options{Dir: dir, Migrations: migrations})
	if err != nil {
		return err
	}
	defer n.Close()
	if err := n.Handle(stock); err != nil {
		return err
	}
	if err := n.Start(ctx); err != nil {
		return err
	}
	if err := placeOrder(ctx, n, n.Store().NewID(), Order{Qty: 2}); err != nil {
		return err
	}
	return n.Drain(ctx) // A service would serve requests here.
}

// placeOrder stores the order and its event together, or not at all.
func placeOrder(ctx context.Context, n *node.Node, id string, order Order) error {
	return n.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES (?, ?)`, id, order.Qty); err != nil {
			return err
		}
		_, err := n.Append(ctx, tx, orderPlaced.Event(id, order))
		return err
	})
}

// The handler of stock runs in the transaction that records the event as applied.
var stock = consumer.Options{Name: "stock", Start: consumer.Beginning, Routes: []consumer.Route{
	orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO reservations VALUES (?, ?)`, e.AggregateID, e.Data.Qty)
		return err
	}),
}}
