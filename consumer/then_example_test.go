package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

var (
	orderPaid      = event.Define[string]("order", "OrderPaid")
	errUnreachable = errors.New("the payment service does not answer")
	errDeclined    = errors.New("the card is declined")
)

// A Do handler records its result once, and the program reacts to a final failure.
func ExampleThen() {
	ctx := context.Background()
	n, end := openShop(ctx)
	defer end()
	charge := func(_ context.Context, _ string, qty int) (chargeID string, err error) {
		if qty > 10 {
			return "", consumer.Permanent(errors.New("the amount is invalid"))
		}
		return "ch_1", nil
	}

	pay := orderPlaced.Do(func(ctx context.Context, e consumer.Event[OrderPlaced]) error {
		chargeID, err := charge(ctx, e.ID, e.Data.Qty) // The event's id is the idempotency key.
		if errors.Is(err, errUnreachable) {
			return consumer.Outage(err) // The consumer pauses, and no event loses an attempt.
		}
		if err != nil {
			return err
		}

		return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
			if _, err := tx.ExecContext(ctx, `INSERT INTO charges VALUES (?, ?)`, e.AggregateID, chargeID); err != nil {
				return err
			}
			_, err := n.Append(ctx, tx, orderPaid.Event(e.AggregateID, chargeID))
			return err
		})
	})

	markUnpaid := orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[OrderPlaced]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO unpaid VALUES (?, ?)`, e.AggregateID, e.LastError)
		return err
	})
	payments := consumer.Options{Name: "payments", Start: consumer.Beginning, Routes: []consumer.Route{pay.OnDead(markUnpaid)}}

	must(n.Handle(payments))
	appendAll(ctx, n, orderPlaced.Event("17", OrderPlaced{"tea", 2}), orderPlaced.Event("18", OrderPlaced{"tea", 50}))
	must(n.Drain(ctx))

	var order, detail string
	must(n.Store().Reader().QueryRowContext(ctx, `SELECT * FROM charges`).Scan(&order, &detail))
	fmt.Println(order, "is paid:", detail)
	must(n.Store().Reader().QueryRowContext(ctx, `SELECT * FROM unpaid`).Scan(&order, &detail))
	fmt.Println(order, "is unpaid:", detail)
	// Output:
	// 17 is paid: ch_1
	// 18 is unpaid: the amount is invalid
}

// A failure that the program settles is a result, so the order's later events continue.
func ExampleThen_declined() {
	ctx := context.Background()
	n, end := openShop(ctx)
	defer end()
	charge := func(context.Context, string, int) (chargeID string, err error) { return "", errDeclined }

	pay := orderPlaced.Do(func(ctx context.Context, e consumer.Event[OrderPlaced]) error {
		_, err := charge(ctx, e.ID, e.Data.Qty)
		if errors.Is(err, errDeclined) {
			return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
				_, err := tx.ExecContext(ctx, `INSERT INTO unpaid VALUES (?, 'declined')`, e.AggregateID)
				return err
			})
		}
		return err
	})

	must(n.Handle(consumer.Options{Name: "payments", Start: consumer.Beginning, Routes: []consumer.Route{pay}}))
	appendAll(ctx, n, orderPlaced.Event("17", OrderPlaced{"tea", 2}))
	must(n.Drain(ctx))

	var order, reason string
	must(n.Store().Reader().QueryRowContext(ctx, `SELECT * FROM unpaid`).Scan(&order, &reason))
	fmt.Println(order, "is unpaid:", reason)
	// Output: 17 is unpaid: declined
}

// Many triggers that wait together cause one run of a job.
func ExampleThen_coalescing() {
	ctx := context.Background()
	n, end := openShop(ctx)
	defer end()
	rebuildWanted := event.Define[struct{}]("index", "RebuildWanted")
	rebuildIndex := func(context.Context) error {
		fmt.Println("rebuilding")
		return nil
	}

	rebuild := rebuildWanted.Do(func(ctx context.Context, e consumer.Event[struct{}]) error {
		var covered, head int64
		row := n.Store().Reader().QueryRowContext(ctx, `SELECT covered, (SELECT max(position) FROM outbox) FROM index_state`)
		if err := row.Scan(&covered, &head); err != nil {
			return err
		}
		if e.Position <= covered {
			return nil // A run has begun after this trigger.
		}

		if err := rebuildIndex(ctx); err != nil {
			return err
		}
		return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `UPDATE index_state SET covered = ?`, head)
			return err
		})
	})

	must(n.Handle(consumer.Options{Name: "index", Start: consumer.Beginning, Routes: []consumer.Route{rebuild}}))
	trigger := rebuildWanted.Event("search", struct{}{})
	appendAll(ctx, n, trigger, trigger, trigger)
	must(n.Drain(ctx))
	// Output: rebuilding
}

// openShop starts a node with the examples' tables, in a directory that ends with the example.
func openShop(ctx context.Context) (n *node.Node, end func()) {
	const tables = `
		CREATE TABLE charges (order_id TEXT PRIMARY KEY, charge_id TEXT);
		CREATE TABLE unpaid (order_id TEXT PRIMARY KEY, reason TEXT);
		CREATE TABLE index_state AS SELECT 0 AS covered`

	dir, err := os.MkdirTemp("", "outlog-example")
	must(err)
	n, err = node.Open(ctx, node.Options{Dir: dir, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
	must(err)
	must(n.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, tables)
		return err
	}))

	must(n.Start(ctx))
	return n, func() { must(errors.Join(n.Close(), os.RemoveAll(dir))) }
}

func appendAll(ctx context.Context, n *node.Node, events ...outbox.Event) {
	must(n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, events...)
		return err
	}))
}
