// Package orders is an example order service built on outlog. Use it as a model for your
// own service. `outlog serve` runs it.
//
// # Model
//
// Placing an order writes the order, its lines and the event OrderCreated in one transaction.
// Cancelling updates the order and appends OrderCancelled, also in one transaction. Two
// consumers then apply each event exactly once:
//
//	POST /orders ─► orders, order_lines + OrderCreated ──┬─► inventory:     reservations, inventory.reserved
//	POST …/cancel ─► orders.status      + OrderCancelled ┴─► notifications: notifications
//
//	created (version 1) ──cancel──► cancelled (version 2)
//
// # Invariants
//
// `outlog verify` checks each of these (checks.go, TestTamper).
//
//  1. Every order has its events, and every event has its order. An order's total is the sum of
//     its lines.
//  2. Each applied event has exactly one notification, and other events have none.
//  3. An order's lines are reserved if its OrderCreated is applied and its OrderCancelled is not.
//     inventory.reserved is the sum of the reservations.
//
// # Requests
//
// A request that repeats an Idempotency-Key always gets the first response again, even if
// both requests arrive at the same time (TestIdempotencyKey). An invalid request writes
// nothing, and its response names the invalid field (TestRefused). The order exists as
// soon as the response is sent. Stock and notifications are updated shortly afterwards.
//
// Start reading at place.go, then inventory.go. README.md has the routes and a tour.
package orders
