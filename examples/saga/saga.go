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

// Event types. All events of a saga belong to its order, so each comes after the
// one that led to it.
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

// Order is the payload of every event: what the next step has to know.
type Order struct {
	CustomerID string `json:"customer_id"`
	// Address is where to ship the order. If it is empty, shipping is refused.
	Address string `json:"address"`
	SKU     string `json:"sku"`
	Qty     int64  `json:"qty"`
	Cents   int64  `json:"cents"`
	Reason  string `json:"reason,omitempty"` // why the order was refused; set from the refusal on
}

// patience is how often a step is tried before it is refused instead. A step that
// compensates has no such limit: it is tried until it succeeds.
const patience = 3

// Saga is the four services on one node.
type Saga struct {
	*node.Node
	// Trouble is called at the end of each step, and decides whether the step fails. If
	// nil, no step fails.
	Trouble func(eventType, orderID string, attempt int) error
}

//go:embed migrations/*.sql
var files embed.FS

// migrations returns the services' tables.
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

// Handle adds the services to the node: each with its event, its work, and the event that
// reports its failure.
func (s Saga) Handle() error {
	for name, routes := range map[string][]consumer.Route{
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
	} {
		err := s.Node.Handle(consumer.Options{Name: name, Start: consumer.Beginning, Routes: routes,
			BackoffMin: time.Millisecond, BackoffMax: 20 * time.Millisecond}) // a service of its own would wait longer
		if err != nil {
			return err
		}
	}
	return nil
}

// work handles an event for a service, in tx. It returns the type of the event that
// reports the result, "" for none, and may set a reason in o.
type work func(ctx context.Context, tx *store.Tx, id string, o *Order) (next string, err error)

// step runs work for an event and appends the next event in the same transaction: both
// commit or neither does. After patience failed attempts, refusal is appended instead, if
// there is one.
func (s Saga) step(eventType string, do work, refusal string) consumer.Route {
	return consumer.Apply(eventType, func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) (err error) {
		o, next := e.Data, refusal
		if refusal != "" && e.Attempt > patience {
			o.Reason = fmt.Sprintf("gave up after %d attempts", patience)
		} else if next, err = do(ctx, tx, e.AggregateID, &o); err != nil {
			return retryPolicy(e.Attempt, refusal, err)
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

// retryPolicy decides how a failed step is retried. A compensating step cannot be refused, so
// after a few attempts its failures no longer count: it is retried until it succeeds,
// however long a service is down.
func retryPolicy(attempt int, refusal string, err error) error {
	if err == nil || refusal != "" || attempt < 10 {
		return err
	}
	return consumer.Later(err, time.Second)
}

// append appends an event of an order. Within a step, outlog derives the event's id
// from the event that led to it, and names that one as its cause.
func (s Saga) append(ctx context.Context, tx *store.Tx, id, eventType string, o Order) error {
	_, err := s.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: id, Type: eventType, Data: o})
	return err
}
