package main

import (
	"context"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
)

var withTables = outlogtest.With(node.Options{Migrations: migrations})

func TestOrderIsPaidAndReminded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // Minutes pass at once.
		n := outlogtest.New(t, withTables, outlogtest.Setup(setUp))
		n.Handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/orders?qty=2", nil))
		time.Sleep(2 * time.Minute)
		n.Drain(t.Context())
		n.Appended(outbox.Event{Type: "OrderPlaced"}, outbox.Event{Type: "OrderPaid"}, outbox.Event{Type: "ReminderDue"})
	})
}

func TestCrashWhileReserving(t *testing.T) {
	n := outlogtest.New(t, withTables, outlogtest.Handle(stock))
	n.CrashAt(outlogtest.AfterHandler, 1)
	n.MustAppend(orderPlaced.Event("1", Order{Qty: 2}))
	n.Reopen(t.Context())
	n.Drain(t.Context())
	n.Applied("stock", outbox.Event{AggregateID: "1"}) // A second reservation would violate the primary key.
}

func TestRepeatedPaymentChargesOnce(t *testing.T) {
	charges := map[string]int{}
	charge := func(_ context.Context, key string, qty int) (string, error) {
		charges[key] = qty
		return key, nil
	}
	n := outlogtest.New(t, withTables, outlogtest.RepeatHandlers(),
		outlogtest.Setup(func(n *node.Node) error { return n.Handle(payments(n, charge)) }))
	n.MustAppend(orderPlaced.Event("1", Order{Qty: 2}))
	n.Drain(t.Context())
	if len(charges) != 1 {
		t.Fatalf("want one charge, got %v", charges)
	}
}
