package main

import (
	"context"
	"embed"
	"fmt"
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
const patience = 3

// Saga runs the four services on one node.
type Saga struct {
	*node.Node
	// Trouble is called at the end of each step, and decides whether the step fails. If
	// nil, no step fails.
	Trouble func(eventType, orderID string, attempt int) error
}

//go:embed migrations/*.sql
var files embed.FS

// migrations returns the migrations that create the services' tables.
func migrations() store.Migrations {
	return store.Migrations{Table: "saga_migrations", FS: files, Dir: "migrations"}
}

// Place stores an order and the event that begins its saga.
func (s Saga) Place(ctx context.Context, id string, o Order) error {
	return s.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders (id, state) VALUES (?, 'open')`, id); err != nil {
			return fmt.Errorf("place: %w", err)
		}
		return s.append(ctx, tx, id, OrderPlaced, o)
	})
}

// Handle adds one consumer to the node for each service.
func (s Saga) Handle() error {
	services := map[string][]consumer.Route{
		"stock": {
			s.step(OrderPlaced, reserve, StockRefused),
			s.step(PaymentRefused, release, ""),
			s.step(PaymentRefunded, release, ""),
		},
		"payments": {
			s.step(StockReserved, pay, PaymentRefused),
			s.step(ShipmentRefused, refund, ""),
		},
		"shipping": {
			s.step(PaymentTaken, ship, ShipmentRefused),
		},
		"orders": {
			s.step(OrderShipped, end("shipped"), ""),
			s.step(StockReleased, end("cancelled"), ""),
			s.step(StockRefused, end("cancelled"), ""),
		},
	}

	for name, routes := range services {
		err := s.Node.Handle(consumer.Options{
			Name:   name,
			Start:  consumer.Beginning,
			Routes: routes,
			// A real service would back off for longer.
			BackoffMin: time.Millisecond,
			BackoffMax: 20 * time.Millisecond,
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// stepFunc does one step of a saga in tx. It returns the type of the event to append next, or "" if
// the saga has ended. A step that refuses the order also sets order.Reason.
type work func(ctx context.Context, tx *store.Tx, id string, o *Order) (next string, err error)

// step returns a route that calls runStep, and appends the next event in the same transaction.
//
// After maxAttempts failures, the route gives up and appends an event of refusalType instead. If
// refusalType is "", the step must succeed, and is retried until it does.
func (s Saga) step(eventType string, do work, refusal string) consumer.Route {
	return consumer.Apply(eventType, func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) (err error) {
		o := e.Data
		var next string

		shouldGiveUp := refusal != "" && e.Attempt > patience
		if shouldGiveUp {
			o.Reason = fmt.Sprintf("gave up after %d attempts", patience)
			next = refusal
		} else {
			next, err = do(ctx, tx, e.AggregateID, &o)
			if err != nil {
				return retryPolicy(e.Attempt, refusal, err)
			}
		}

		if next != "" {
			if err := s.append(ctx, tx, e.AggregateID, next, o); err != nil {
				return err
			}
		}

		if s.Trouble == nil {
			return nil
		}
		return retryPolicy(e.Attempt, refusal, s.Trouble(eventType, e.AggregateID, e.Attempt))
	})
}

// withRetryPolicy keeps a step that must succeed from becoming a dead letter. From the tenth attempt
// on, it wraps the step's error in consumer.Later, which retries without using an attempt.
func retryPolicy(attempt int, refusal string, err error) error {
	if err == nil {
		return nil
	}

	mustSucceed := refusal == ""
	if mustSucceed && attempt >= 10 {
		return consumer.Later(err, time.Second)
	}
	return err
}

// appendEvent appends an event of an order. Inside a handler, outlog derives the new event's id from
// the event being handled, and records that event as the cause.
func (s Saga) append(ctx context.Context, tx *store.Tx, id, eventType string, o Order) error {
	_, err := s.Append(ctx, tx, outbox.Event{
		AggregateType: "order",
		AggregateID:   id,
		Type:          eventType,
		Data:          o,
	})
	return err
}
