// Quickstart stores an order together with its event, and reserves its stock exactly once.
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
var orderPlaced = event.Define[int]("order", "OrderPlaced") // the payload is the quantity

func main() {
	if err := run(context.Background(), "quickstart-data"); err != nil {
		log.Fatal(err)
	}
	log.Print("the order is placed, and its stock is reserved")
}

func run(ctx context.Context, dir string) error {
	n, err := node.Open(ctx, node.Options{Dir: dir, Migrations: []store.Migrations{{Table: "shop_migrations", FS: files}}})
	if err != nil {
		return err
	}
	defer n.Close()
	// This handler runs in the transaction that records the event as applied.
	reserve := orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO reservations VALUES (?, ?)`, e.AggregateID, e.Data)
		return err
	})
	if err := n.Handle(consumer.Options{Name: "stock", Start: consumer.Beginning, Routes: []consumer.Route{reserve}}); err != nil {
		return err
	}
	if err := n.Start(ctx); err != nil {
		return err
	}
	// The order and its event are stored together, or not at all.
	id := n.Store().NewID()
	err = n.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES (?, 2)`, id); err != nil {
			return err
		}
		_, err := n.Append(ctx, tx, orderPlaced.Event(id, 2))
		return err
	})
	if err != nil {
		return err
	}
	return n.Drain(ctx) // waits for the consumer; a service would serve requests here
}
