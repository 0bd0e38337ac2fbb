package main

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"outlog/consumer"
	"outlog/event"
	"outlog/node"
	"outlog/store"
)

//go:embed *.sql
var files embed.FS
var migrations = []store.Migrations{{Table: "shop_migrations", FS: files}}

type Order struct{ Qty int }

var orderPlaced = event.Define[Order]("order", "OrderPlaced")

func placeOrder(ctx context.Context, n *node.Node, id string, order Order) error {
	return n.Update(ctx, func(tx *store.Tx) error { // Both rows commit, or neither does.
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders (id, qty) VALUES (?, ?)`, id, order.Qty); err != nil {
			return err
		}
		_, err := n.Append(ctx, tx, orderPlaced.Event(id, order), reminder(id, order))
		return err
	})
}

var stock = consumer.Options{Name: "stock", Clear: clearStock, Start: consumer.Beginning, Routes: []consumer.Route{
	orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO reservations VALUES (?, ?, ?)`, e.AggregateID, e.Data.Qty, e.Position)
		return err
	}),
}}

func setUp(_ context.Context, n *node.Node) (http.Handler, error) {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /orders", func(w http.ResponseWriter, r *http.Request) {
		qty, err := strconv.Atoi(r.FormValue("qty"))
		if err != nil || qty < 1 {
			http.Error(w, "qty must be a positive integer", http.StatusBadRequest)
			return
		}
		id := n.Store().NewID()
		if err := placeOrder(r.Context(), n, id, Order{Qty: qty}); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprintln(w, id)
	})
	mux.HandleFunc("GET /orders/{id}", func(w http.ResponseWriter, r *http.Request) {
		const query = `SELECT json_object('status', status, 'reserved', reserved)
			FROM orders LEFT JOIN reservations USING (id) WHERE id = ?`
		var order string
		found, err := store.Found(n.Store().Reader().QueryRowContext(r.Context(), query, r.PathValue("id")), &order)
		switch {
		case err != nil:
			http.Error(w, err.Error(), http.StatusInternalServerError)
		case !found:
			http.NotFound(w, r)
		default:
			fmt.Fprintln(w, order)
		}
	})
	return mux, errors.Join(n.Handle(stock), n.Handle(overdue), n.Handle(payments(n, fakeCharge)))
}

func clearStock(ctx context.Context, tx *store.Tx, after int64) error {
	_, err := tx.ExecContext(ctx, `DELETE FROM reservations WHERE position > ?`, after)
	return err
}
