package main

import (
	"context"
	"embed"
	"fmt"
	"slices"
	"time"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// These are the event types. Their aggregate is the order, so a saga's events stay in sequence.
const (
	OrderPlaced     = "OrderPlaced"
	StockReserved   = "StockReserved"
	StockRefused    = "StockRefused"
	StockReleased   = "StockReleased"
	PaymentTaken    = "PaymentTaken"
	PaymentRefused  = "PaymentRefused"
	PaymentRefunded = "PaymentRefunded"
	OrderShipped    = "OrderShipped"
	ShipmentRefused = "ShipmentRefused"
)

// Order is the payload of every event. It has everything that the next step needs.
type Order struct {
	CustomerID string `json:"customer_id"`
	// Address is where to ship the order. If it is empty, shipping is refused.
	Address string `json:"address"`
	SKU     string `json:"sku"`
	Qty     int64  `json:"qty"`
	Cents   int64  `json:"cents"`
	Reason  string `json:"reason,omitempty"` // A refusal sets it, and later events keep it.
}

// maxAttempts is how often a step may fail before the order is refused. A compensation has no such
// limit, and is retried until it succeeds.
const maxAttempts = 3

var allServices = []string{"orders", "stock", "payments", "shipping"}

// Saga runs some or all of the services on one node.
type Saga struct {
	*node.Node
	// InjectFailure is called at the end of each step, and decides whether the step fails. If
	// nil, no step fails.
	InjectFailure func(eventType, orderID string, attempt int) error
}

//go:embed migrations
var migrationFiles embed.FS

// migrations returns the migrations that create the tables of these services. No service reads another's tables.
func migrations(services ...string) (all []store.Migrations) {
	for _, name := range services {
		all = append(all, store.Migrations{Table: name + "_migrations", FS: migrationFiles, Dir: "migrations/" + name})
	}
	return all
}

// Place stores an order, its timer and the event that begins its saga.
func (s Saga) Place(ctx context.Context, orderID string, order Order) error {
	return s.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders (id, state) VALUES (?, 'open')`, orderID); err != nil {
			return fmt.Errorf("place: %w", err)
		}
		if err := s.setDeadline(ctx, tx, orderID); err != nil {
			return err
		}
		return s.appendEvent(ctx, tx, orderID, OrderPlaced, order)
	})
}

// Handle adds one consumer to the node for each of these services, and one for the timeouts of orders.
func (s Saga) Handle(services ...string) error {
	// Each step has the event that triggers it, its work, and the event to append if it gives up.
	routes := map[string][]consumer.Route{
		"stock": {
			s.step(OrderPlaced, reserveStock, StockRefused),
			s.step(PaymentRefused, releaseStock, neverGiveUp),
			s.step(PaymentRefunded, releaseStock, neverGiveUp),
		},
		"payments": {
			s.step(StockReserved, pay, PaymentRefused),
			s.step(ShipmentRefused, refund, neverGiveUp),
		},
		"shipping": {
			s.step(PaymentTaken, ship, ShipmentRefused),
		},
		"orders": {
			s.step(OrderShipped, finishAs("shipped"), neverGiveUp),
			s.step(StockReleased, finishAs("cancelled"), neverGiveUp),
			s.step(StockRefused, finishAs("cancelled"), neverGiveUp),
		},
	}

	for _, name := range services {
		err := s.Node.Handle(consumer.Options{
			Name:   name,
			Start:  consumer.Beginning,
			Routes: routes[name],
			// A real service would back off for longer.
			BackoffMin: time.Millisecond,
			BackoffMax: 20 * time.Millisecond,
		})
		if err != nil {
			return err
		}
	}

	if slices.Contains(services, "orders") {
		return s.handleTimeouts()
	}
	return nil
}

// stepFunc does one step of a saga in tx. It returns the type of the event to append next, or "" if
// the saga has ended. A step that refuses the order also sets order.Reason.
type stepFunc func(ctx context.Context, tx *store.Tx, orderID string, order *Order) (nextType string, err error)

// neverGiveUp is the refusal type of a step that must succeed, such as a compensation.
const neverGiveUp = ""

// step returns a route that calls runStep, and appends the next event in the same transaction.
//
// After maxAttempts failures, the route gives up and appends an event of refusalType instead. If
// refusalType is neverGiveUp, the step is retried until it succeeds.
func (s Saga) step(eventType string, runStep stepFunc, refusalType string) consumer.Route {
	return consumer.Apply(eventType, func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) (err error) {
		order := e.Data
		var nextType string

		shouldGiveUp := refusalType != neverGiveUp && e.Attempt > maxAttempts
		if shouldGiveUp {
			order.Reason = fmt.Sprintf("gave up after %d attempts", maxAttempts)
			nextType = refusalType
		} else {
			nextType, err = runStep(ctx, tx, e.AggregateID, &order)
			if err != nil {
				return withRetryPolicy(e.Attempt, refusalType, err)
			}
		}

		if nextType != "" {
			if err := s.appendEvent(ctx, tx, e.AggregateID, nextType, order); err != nil {
				return err
			}
		}

		// The demo fails some steps after their work, to show that it is rolled back.
		if s.InjectFailure == nil {
			return nil
		}
		return withRetryPolicy(e.Attempt, refusalType, s.InjectFailure(eventType, e.AggregateID, e.Attempt))
	})
}

// withRetryPolicy keeps a step that must succeed from becoming a dead letter. From the tenth
// attempt on, it wraps the step's error in consumer.Later, which retries without using an attempt.
func withRetryPolicy(attempt int, refusalType string, err error) error {
	if err == nil {
		return nil
	}

	mustSucceed := refusalType == neverGiveUp
	if mustSucceed && attempt >= 10 {
		return consumer.Later(err, time.Second)
	}
	return err
}

// appendEvent appends an event of an order. Inside a handler, outlog derives the new event's id
// from the event being handled, and records that event as the cause.
func (s Saga) appendEvent(ctx context.Context, tx *store.Tx, orderID, eventType string, order Order) error {
	_, err := s.Append(ctx, tx, outbox.Event{
		AggregateType: "order",
		AggregateID:   orderID,
		Type:          eventType,
		Data:          order,
	})
	return err
}
