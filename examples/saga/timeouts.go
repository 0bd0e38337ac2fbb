package main

import (
	"context"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/store"
)

// deadlinePassed is the timer of an order. It has its own aggregate, so that the saga does not wait behind it.
var deadlinePassed = event.Define[struct{}]("order-deadline", "DeadlinePassed")

const sagaTimeout = 24 * time.Hour

// setDeadline starts the timer of a new order.
func (s Saga) setDeadline(ctx context.Context, tx *store.Tx, orderID string) error {
	timer := deadlinePassed.Event(orderID, struct{}{})
	timer.NotBefore = tx.Now().Add(sagaTimeout)
	_, err := s.Append(ctx, tx, timer)
	return err
}

// handleTimeouts adds the consumer that marks the orders which are still open at their deadline.
//
// Due timers run before unread replies. With a consumer of their own, an operator can pause them after a
// restore, until the consumer "orders" has caught up.
func (s Saga) handleTimeouts() error {
	markOverdue := deadlinePassed.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[struct{}]) error {
		_, err := tx.ExecContext(ctx, `UPDATE orders SET overdue = 1 WHERE id = ? AND state = 'open'`, e.AggregateID)
		return err
	})
	return s.Node.Handle(consumer.Options{Name: "timeouts", Start: consumer.Beginning, Routes: []consumer.Route{markOverdue}})
}
