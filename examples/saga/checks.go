package main

import (
	"context"
	"errors"
	"fmt"

	"outlog/store"
)

// These checks and the report audit outlog's own tables. A program should not, because only outbox, outbox_status
// and outbox_append are promised to stay.

// checks are invariants that hold even in the middle of a saga, because every step is one
// transaction.
var checks = []store.Check{
	{Name: "each order has what its last event says", Run: newInvariantCheck(inconsistentOrdersSQL)},
	{Name: "stock and money are all there", Run: newInvariantCheck(wrongStockSQL + ` UNION ALL ` + wrongAccountsSQL)},
	{Name: "each event was caused by the one before it", Run: newInvariantCheck(brokenChainsSQL)},
}

// inconsistentOrdersSQL finds orders whose state, reservation, payment or shipment does not match
// their last event.
const inconsistentOrdersSQL = `
WITH allowed (type, reserved, paid, shipped, states) AS (VALUES
  ('OrderPlaced',     0, 0, 0, 'open'),
  ('StockRefused',    0, 0, 0, 'open cancelled'),
  ('StockReserved',   1, 0, 0, 'open'),
  ('PaymentRefused',  1, 0, 0, 'open'),
  ('PaymentTaken',    1, 1, 0, 'open'),
  ('ShipmentRefused', 1, 1, 0, 'open'),
  ('PaymentRefunded', 1, 0, 0, 'open'),
  ('StockReleased',   0, 0, 0, 'open cancelled'),
  ('OrderShipped',    1, 1, 1, 'open shipped'))
SELECT 'order ' || o.id || ' is ' || o.state || ', and its last event is ' || coalesce(e.type, 'not there')
  FROM orders o
  LEFT JOIN outlog_aggregates a ON a.aggregate_type = 'order' AND a.aggregate_id = o.id
  LEFT JOIN outbox e ON e.position = a.last_position
  LEFT JOIN allowed w ON w.type = e.type
 WHERE w.type IS NULL OR instr(w.states, o.state) = 0
    OR w.reserved <> (SELECT count(*) FROM reservations WHERE order_id = o.id)
    OR w.paid <> (SELECT count(*) FROM payments WHERE order_id = o.id)
    OR w.shipped <> (SELECT count(*) FROM shipments WHERE order_id = o.id)
UNION ALL
SELECT 'there is an event of order ' || a.aggregate_id || ', and no order' FROM outlog_aggregates a
 WHERE a.aggregate_type = 'order' AND a.aggregate_id NOT IN (SELECT id FROM orders)`

// wrongStockSQL finds stock that appeared or vanished.
const wrongStockSQL = `
SELECT 'stock of ' || sku || ' is wrong' FROM stock s
 WHERE delivered <> free + (SELECT coalesce(sum(qty), 0) FROM reservations WHERE sku = s.sku)`

// wrongAccountsSQL finds money that appeared or vanished.
const wrongAccountsSQL = `
SELECT 'account of ' || customer_id || ' is wrong' FROM accounts a
 WHERE opening_cents <> cents + (SELECT coalesce(sum(cents), 0) FROM payments WHERE customer_id = a.customer_id)`

// brokenChainsSQL finds events whose causation_id is not their predecessor, or whose correlation_id
// is not the first event of their saga.
const brokenChainsSQL = `
SELECT e.type || ' of order ' || e.aggregate_id || ' is not part of the chain' FROM outbox e
  JOIN outbox p ON p.position = e.previous_position
 WHERE e.headers ->> 'causation_id' IS NOT p.event_id
    OR e.headers ->> 'correlation_id' IS NOT
       CASE p.type WHEN 'OrderPlaced' THEN p.event_id ELSE p.headers ->> 'correlation_id' END`

// newInvariantCheck turns a query that selects violations of an invariant into a consistency check. The
// text of the first row becomes the check's error.
func newInvariantCheck(query string) func(context.Context, store.Querier) (string, error) {
	return func(ctx context.Context, q store.Querier) (string, error) {
		var fault string
		found, err := store.Found(q.QueryRowContext(ctx, query+` LIMIT 1`), &fault)
		if err != nil {
			return "", err
		}
		if found {
			return "", errors.New(fault)
		}

		// A check that passes returns a summary of how much data it has covered.
		var orders int
		err = q.QueryRowContext(ctx, `SELECT count(*) FROM orders`).Scan(&orders)
		return fmt.Sprintf("%d orders", orders), err
	}
}
