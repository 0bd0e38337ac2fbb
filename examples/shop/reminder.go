package main

import (
	"context"
	"time"

	"outlog/consumer"
	"outlog/event"
	"outlog/outbox"
	"outlog/store"
)

var reminderDue = event.Define[Order]("reminder", "ReminderDue")

func reminder(id string, order Order) outbox.Event {
	e := reminderDue.Event(id, order)
	e.NotBefore = time.Now().Add(2 * time.Minute)
	return e
}

var overdue = consumer.Options{Name: "overdue", Start: consumer.Beginning, Routes: []consumer.Route{
	reminderDue.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
		_, err := tx.ExecContext(ctx, `UPDATE orders SET status = 'overdue' WHERE id = ? AND status = 'placed'`, e.AggregateID)
		return err
	}),
}}
