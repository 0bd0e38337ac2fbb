package orders

import (
	"context"
	"encoding/json"
	"fmt"

	"outlog/consumer"
	"outlog/store"
)

// This file has the handlers of the consumer "inventory". They avoid INSERT OR IGNORE on purpose,
// so that an event that was applied twice would fail visibly.

// reserveStock reserves the order's items, even if there are not enough in stock.
func reserveStock(ctx context.Context, tx *store.Tx, e consumer.Event[OrderCreated]) error {
	if err := checkOrderID(e, e.Data.OrderID); err != nil {
		return err
	}

	if err := insertReservations(ctx, tx, e.AggregateID, e.ID, e.Data.Lines); err != nil {
		return fmt.Errorf("reserve: %w", err)
	}

	_, err := tx.ExecContext(ctx, `INSERT INTO inventory (sku, on_hand, reserved)
		SELECT sku, 0, qty FROM reservations WHERE order_id = ?
		ON CONFLICT (sku) DO UPDATE SET reserved = reserved + excluded.reserved`, e.AggregateID)
	if err != nil {
		return fmt.Errorf("raise reserved stock: %w", err)
	}
	return nil
}

// insertReservations inserts one reservation for each SKU, with the sum of its quantities. Like
// insertLines, it uses a single statement, and has a fast path for one line.
func insertReservations(ctx context.Context, tx *store.Tx, orderID, eventID string, lines []Line) error {
	if len(lines) == 1 {
		_, err := tx.ExecContext(ctx, `INSERT INTO reservations (order_id, sku, qty, event_id) VALUES (?, ?, ?, ?)`,
			orderID, lines[0].SKU, lines[0].Qty, eventID)
		return err
	}

	linesJSON, err := json.Marshal(lines)
	if err != nil {
		return err
	}
	_, err = tx.ExecContext(ctx, `
		INSERT INTO reservations (order_id, sku, qty, event_id)
		SELECT ?1, value ->> 'sku', sum(value ->> 'qty'), ?2
		FROM json_each(?3)
		GROUP BY 2`, orderID, eventID, string(linesJSON))
	return err
}

// releaseStock removes the reservations of a cancelled order.
func releaseStock(ctx context.Context, tx *store.Tx, e consumer.Event[OrderCancelled]) error {
	if err := checkOrderID(e, e.Data.OrderID); err != nil {
		return err
	}

	_, err := tx.ExecContext(ctx, `UPDATE inventory SET reserved = reserved - r.qty
		FROM reservations r WHERE r.order_id = ? AND r.sku = inventory.sku`, e.AggregateID)
	if err != nil {
		return fmt.Errorf("lower reserved stock: %w", err)
	}

	if _, err := tx.ExecContext(ctx, `DELETE FROM reservations WHERE order_id = ?`, e.AggregateID); err != nil {
		return fmt.Errorf("release: %w", err)
	}
	return nil
}

// clearInventory undoes the effects of all events after a position, for a reset of the consumer. It
// deletes no rows of inventory, because they also hold the stock on hand, which no event restores.
func clearInventory(ctx context.Context, tx *store.Tx, afterPosition int64) error {
	steps := []struct{ name, query string }{
		// Undo the OrderCreated events.
		{"lower reserved stock", `
			UPDATE inventory SET reserved = reserved - r.qty
			FROM (` + reservedSinceSQL + `) r
			WHERE r.sku = inventory.sku`},
		{"undo reservations", `
			DELETE FROM reservations
			WHERE order_id IN (
				SELECT e.aggregate_id FROM outbox e
				WHERE e.position > ?1 AND e.aggregate_type = 'order' AND e.type = 'OrderCreated')`},

		// Undo the OrderCancelled events of older orders.
		{"restore reserved stock", `
			UPDATE inventory SET reserved = reserved + r.qty
			FROM (` + withUnapplied(Inventory) + releasedSinceSQL + `
				SELECT l.sku, sum(l.qty) AS qty
				FROM released JOIN order_lines l ON l.order_id = released.id
				GROUP BY l.sku) r
			WHERE r.sku = inventory.sku`},
		{"restore reservations", withUnapplied(Inventory) + releasedSinceSQL + `
			INSERT INTO reservations (order_id, sku, qty, event_id)
			SELECT l.order_id, l.sku, sum(l.qty), released.event_id
			FROM released JOIN order_lines l ON l.order_id = released.id
			GROUP BY l.order_id, l.sku`},
	}

	for _, step := range steps {
		if _, err := tx.ExecContext(ctx, step.query, afterPosition); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

// reservedSinceSQL sums up, for each SKU, the reservations of orders created after position ?1.
const reservedSinceSQL = `
SELECT r.sku, sum(r.qty) AS qty FROM outbox e JOIN reservations r ON r.order_id = e.aggregate_id
 WHERE e.position > ?1 AND e.aggregate_type = 'order' AND e.type = 'OrderCreated' GROUP BY r.sku`

// releasedSinceSQL adds the table "released" to the clause of withUnapplied. It lists the orders
// that were reserved up to position ?1 and released after it. An order that still has reservations
// does not count. event_id is the id of the order's OrderCreated, or "" if that event is pruned.
const releasedSinceSQL = `,
released (id, event_id) AS MATERIALIZED (
SELECT e.aggregate_id, coalesce(c.event_id, '') FROM outlog_consumers i
  JOIN outbox e ON e.position > ?1 AND e.position <= i.position
  LEFT JOIN outbox c ON c.position = e.previous_position
 WHERE i.name = 'inventory' AND e.aggregate_type = 'order' AND e.type = 'OrderCancelled'
   AND e.previous_position <= ?1 AND e.previous_position > i.start_position
   AND e.aggregate_id NOT IN (SELECT order_id FROM unapplied)
   AND NOT EXISTS (SELECT 1 FROM reservations WHERE order_id = e.aggregate_id))`
