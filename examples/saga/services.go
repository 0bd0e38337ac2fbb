package main

import (
	"context"
	"fmt"
	"time"

	"outlog/consumer"
	"outlog/store"
)

// This file has the services' steps. They avoid INSERT OR IGNORE, and a compensation requires the
// row that it deletes. So a step that ran twice, or was skipped, would fail visibly.

// reserveStock reserves the order's items if enough are free, and returns the next event's type.
func reserveStock(ctx context.Context, tx *store.Tx, id string, o *Order) (string, error) {
	n, err := execCount(ctx, tx, `UPDATE stock SET free = free - ?2 WHERE sku = ?1 AND free >= ?2`, o.SKU, o.Qty)
	if err != nil {
		return "", err
	}
	if n == 0 {
		o.Reason = "sold out"
		return StockRefused, nil
	}

	return StockReserved, execOne(ctx, tx,
		`INSERT INTO reservations (order_id, sku, qty) VALUES (?, ?, ?)`, id, o.SKU, o.Qty)
}

// releaseStock compensates reserveStock.
func releaseStock(ctx context.Context, tx *store.Tx, id string, o *Order) (string, error) {
	if err := undo(ctx, tx, `DELETE FROM reservations WHERE order_id = ?`, id); err != nil {
		return "", err
	}
	return StockReleased, execOne(ctx, tx, `UPDATE stock SET free = free + ? WHERE sku = ?`, o.Qty, o.SKU)
}

// pay charges the customer's account if it has enough money, and returns the next event's type.
func pay(ctx context.Context, tx *store.Tx, id string, o *Order) (string, error) {
	n, err := execCount(ctx, tx, `UPDATE accounts SET cents = cents - ?2 WHERE customer_id = ?1 AND cents >= ?2`,
		o.CustomerID, o.Cents)
	if err != nil {
		return "", err
	}
	if n == 0 {
		o.Reason = "not enough money"
		return PaymentRefused, nil
	}

	return PaymentTaken, execOne(ctx, tx,
		`INSERT INTO payments (order_id, customer_id, cents) VALUES (?, ?, ?)`, id, o.CustomerID, o.Cents)
}

// refund compensates pay.
func refund(ctx context.Context, tx *store.Tx, id string, o *Order) (string, error) {
	if err := undo(ctx, tx, `DELETE FROM payments WHERE order_id = ?`, id); err != nil {
		return "", err
	}
	return PaymentRefunded, execOne(ctx, tx,
		`UPDATE accounts SET cents = cents + ? WHERE customer_id = ?`, o.Cents, o.CustomerID)
}

// ship is the last step that can be refused, so nothing ever compensates it.
func ship(ctx context.Context, tx *store.Tx, id string, o *Order) (string, error) {
	if o.Address == "" {
		o.Reason = "no address"
		return ShipmentRefused, nil
	}
	return OrderShipped, execOne(ctx, tx, `INSERT INTO shipments (order_id, address) VALUES (?, ?)`, id, o.Address)
}

// finishAs returns the last step of a saga, which gives the order its final state.
func finishAs(state string) stepFunc {
	return func(ctx context.Context, tx *store.Tx, id string, _ *Order) (string, error) {
		return "", execOne(ctx, tx, `UPDATE orders SET state = ? WHERE id = ? AND state = 'open'`, state, id)
	}
}

// undo deletes the row of an earlier step, or postpones the event until that row exists.
//
// The events of two sources arrive in any order. A stock service that was restored from a backup
// can get PaymentRefused from payments before it has got OrderPlaced from orders again.
func undo(ctx context.Context, tx *store.Tx, query, orderID string) error {
	n, err := execCount(ctx, tx, query, orderID)
	if err != nil {
		return err
	}
	if n == 0 {
		return consumer.Later(fmt.Errorf("order %s has nothing to undo yet", orderID), time.Second)
	}
	return nil
}

// execCount runs a statement, and returns the number of rows that it changed.
func execCount(ctx context.Context, tx *store.Tx, query string, args ...any) (int64, error) {
	r, err := tx.ExecContext(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	return r.RowsAffected()
}

// execOne runs a statement that must change exactly one row.
func execOne(ctx context.Context, tx *store.Tx, query string, args ...any) error {
	n, err := execCount(ctx, tx, query, args...)
	if err != nil {
		return err
	}
	if n != 1 {
		return fmt.Errorf("changed %d rows instead of 1: %s", n, query)
	}
	return nil
}
