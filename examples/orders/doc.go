// Package orders is an example order service built on outlog. Use it as a model for your
// own service. `outlog serve` runs it.
//
// # Model
//
// Placing an order writes it, its lines and the event OrderCreated in one
// transaction; cancelling it changes the order and appends OrderCancelled, in
// one transaction. Two consumers do the rest, each event once:
//
//	POST /orders ─► orders, order_lines + OrderCreated ──┬─► inventory:     reservations, inventory.reserved
//	POST …/cancel ─► orders.status      + OrderCancelled ┴─► notifications: notifications
//
//	created (version 1) ──cancel──► cancelled (version 2)
//
// # Invariants, each a check that verify runs (checks.go, TestTamper)
//
//  1. An order has exactly its events, in both directions, and its total is
//     that of its lines.
//  2. Each applied event has exactly one notification, and no other has one.
//  3. Reservations are the lines of the orders whose OrderCreated is applied
//     and whose OrderCancelled is not; inventory.reserved is their sum.
//
// # Requests
//
// A request that repeats an Idempotency-Key always gets the first response again, even if
// both requests arrive at the same time (TestIdempotencyKey). An invalid request writes
// nothing, and its response names the invalid field (TestRefused). The order exists as
// soon as the response is sent. Stock and notifications are updated shortly afterwards.
//
// Start reading at place.go, then inventory.go.
package orders
