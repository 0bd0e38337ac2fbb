package main

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"

	"outlog/store"
)

// books is what one service knows from its own tables.
type books struct {
	Orders   []string // the orders that it has served, and not undone
	Problems []string // its open orders, or its wrong balances
	Health   []string // why it may be waiting
}

var booksSQL = map[string]struct{ orders, problems string }{
	"orders": {
		orders:   `SELECT id FROM orders WHERE state = 'shipped'`,
		problems: `SELECT count(*) || ' orders are open' FROM orders WHERE state = 'open' GROUP BY state`,
	},
	"stock":    {orders: `SELECT order_id FROM reservations`, problems: wrongStockSQL},
	"payments": {orders: `SELECT order_id FROM payments`, problems: wrongAccountsSQL},
	"shipping": {orders: `SELECT order_id FROM shipments`},
}

func (s Saga) readBooks(ctx context.Context, service string) (b books, err error) {
	for _, reason := range s.Health(ctx) {
		b.Health = append(b.Health, service+": "+reason.Detail)
	}

	scan := func(rows *sql.Rows, text *string) error { return rows.Scan(text) }
	queries := booksSQL[service]
	if queries.problems != "" {
		if b.Problems, err = store.All(ctx, s.Store().Reader(), scan, queries.problems); err != nil {
			return books{}, err
		}
	}
	b.Orders, err = store.All(ctx, s.Store().Reader(), scan, queries.orders+` ORDER BY 1`)
	return b, err
}

// balance checks that every saga has ended, and that exactly the shipped orders have a reservation,
// a payment and a shipment. Separate databases agree only when no event is on its way.
func balance(byService map[string]books) error {
	shipped := byService["orders"].Orders
	for _, service := range allServices {
		b := byService[service]
		if len(b.Problems) > 0 {
			return fmt.Errorf("%s: %s", service, strings.Join(b.Problems, "; "))
		}
		if !slices.Equal(b.Orders, shipped) {
			return fmt.Errorf("%s has served the orders %v, but %v were shipped", service, b.Orders, shipped)
		}
	}
	return nil
}
