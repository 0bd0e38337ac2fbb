package main

import (
	"context"
	"errors"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/store"
)

var (
	orderPaid   = event.Define[string]("order", "OrderPaid")
	errDeclined = errors.New("the card is declined")
)

func payments(n *node.Node, charge func(ctx context.Context, key string, qty int) (string, error)) consumer.Options {
	pay := orderPlaced.Do(func(ctx context.Context, e consumer.Event[Order]) error {
		chargeID, err := charge(ctx, e.ID, e.Data.Qty) // The event's id is the idempotency key.
		if errors.Is(err, errDeclined) {
			return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
				return settle(ctx, tx, e.AggregateID, "declined", "")
			})
		}
		if err != nil {
			return err
		}
		return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error {
			if _, err := n.Append(ctx, tx, orderPaid.Event(e.AggregateID, chargeID)); err != nil {
				return err
			}
			return settle(ctx, tx, e.AggregateID, "paid", chargeID)
		})
	})
	markFailed := orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
		return settle(ctx, tx, e.AggregateID, "failed", "")
	})
	return consumer.Options{Name: "payments", Start: consumer.Now, Routes: []consumer.Route{pay.OnDead(markFailed)}}
}

func settle(ctx context.Context, tx *store.Tx, id, status, chargeID string) error {
	_, err := tx.ExecContext(ctx, `UPDATE orders SET status = ?, charge_id = ? WHERE id = ?`, status, chargeID, id)
	return err
}

// fakeCharge stands in for a provider. Return consumer.Outage(err) if yours is unreachable.
func fakeCharge(_ context.Context, key string, qty int) (string, error) {
	switch {
	case qty > 100:
		return "", consumer.Permanent(errors.New("the amount is invalid"))
	case qty > 10:
		return "", errDeclined
	}
	return "ch_" + key, nil
}
