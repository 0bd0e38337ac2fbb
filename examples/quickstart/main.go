// Quickstart stores an order together with its event, and lets a consumer reserve
// the stock for it exactly once.
package main

import (
	"context"
	"fmt"
	"log"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

type OrderPlaced struct{ Qty int }

func main() { fmt.Println(run(context.Background(), "quickstart-data")) }

func run(ctx context.Context, dir string) string {
	n, err := node.Open(ctx, node.Options{Dir: dir})
	must(err)
	defer n.Close() // work that is left continues at the next start

	// Your tables are in the same file. A real program uses node.Options.Migrations.
	must(n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `CREATE TABLE IF NOT EXISTS orders (id TEXT, qty INTEGER); CREATE TABLE IF NOT EXISTS stock (reserved INTEGER)`)
		return err
	}))

	// This handler runs in the transaction that records the event as applied.
	reserve := func(ctx context.Context, tx *store.Tx, e consumer.Event[OrderPlaced]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO stock VALUES (?)`, e.Data.Qty)
		return err
	}
	must(n.Handle(consumer.Options{Name: "stock", Start: consumer.Beginning, Routes: []consumer.Route{consumer.Apply("OrderPlaced", reserve)}}))
	go func() { must(n.Run(ctx)) }()

	// The order and its event are stored together, or not at all.
	var placed []outbox.Appended
	must(n.Update(ctx, func(tx *store.Tx) (err error) {
		id := n.Store().NewID()
		if _, err = tx.ExecContext(ctx, `INSERT INTO orders VALUES (?, 2)`, id); err == nil {
			placed, err = n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: id, Type: "OrderPlaced", Data: OrderPlaced{Qty: 2}})
		}
		return err
	}))

	// Waiting for a consumer is optional. This program waits to show the result.
	must(n.WaitApplied(ctx, "stock", placed[0].Position))
	var sum int
	must(n.Store().Reader().QueryRowContext(ctx, `SELECT sum(reserved) FROM stock`).Scan(&sum))
	return fmt.Sprintf("event %d is applied, %d are reserved", placed[0].Position, sum)
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
