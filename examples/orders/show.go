package orders

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

// View is an order with everything that happened to it.
type View struct {
	OrderID    string    `json:"order_id"`
	CustomerID string    `json:"customer_id"`
	Status     string    `json:"status"`
	Version    int64     `json:"version"`
	TotalCents int64     `json:"total_cents"`
	CreatedAt  time.Time `json:"created_at"`
	Lines      []Line    `json:"lines"`
	// Events are the order's events that are still in the log, in version order.
	Events []EventView `json:"events"`
}

// EventView is an event of an order and what became of it.
type EventView struct {
	ID        string    `json:"id"`
	Type      string    `json:"type"`
	Version   int64     `json:"version"`
	Position  int64     `json:"position"`
	CreatedAt time.Time `json:"created_at"`
	// Consumers says what each consumer has done with the event, sorted by name.
	Consumers []consumer.Outcome `json:"consumers"`
}

// Show returns the current state of the order, read from one snapshot. It returns
// ErrNotFound if there is no such order.
func (s *Service) Show(ctx context.Context, orderID string) (View, error) {
	tx, err := s.node.Store().Reader().BeginTx(ctx, nil)
	if err != nil {
		return View{}, fmt.Errorf("show order: %w", err)
	}
	defer tx.Rollback()

	v, err := readView(ctx, tx, orderID)
	if err != nil && !errors.Is(err, ErrNotFound) {
		err = fmt.Errorf("show order: %w", err)
	}
	return v, err
}

// readView reads an order with its lines, its events, and what each consumer has done with them.
func readView(ctx context.Context, q store.Querier, orderID string) (View, error) {
	view := View{OrderID: orderID, Events: []EventView{}}
	var createdMicros int64
	err := q.QueryRowContext(ctx, `
		SELECT customer_id, status, version, total_cents, created_at
		FROM orders
		WHERE id = ?`, orderID).
		Scan(&view.CustomerID, &view.Status, &view.Version, &view.TotalCents, &createdMicros)
	if errors.Is(err, sql.ErrNoRows) {
		return View{}, ErrNotFound
	}
	if err != nil {
		return View{}, err
	}
	view.CreatedAt = timeFromMicros(createdMicros)

	scanLine := func(rows *sql.Rows, l *Line) error { return rows.Scan(&l.SKU, &l.Qty, &l.UnitPriceCents) }
	view.Lines, err = store.All(ctx, q, scanLine,
		`SELECT sku, qty, unit_price_cents FROM order_lines WHERE order_id = ? ORDER BY line_no`, orderID)
	if err != nil {
		return View{}, err
	}

	events, err := outbox.AggregateFrom(ctx, q, orderAggregate(orderID))
	if err != nil {
		return View{}, err
	}
	for _, e := range events {
		consumers, err := consumer.Outcomes(ctx, q, e.EventID, e.Position, e.Type)
		if err != nil {
			return View{}, err
		}
		view.Events = append(view.Events, EventView{
			ID:        e.EventID,
			Type:      e.Type,
			Version:   e.AggregateVersion,
			Position:  e.Position,
			CreatedAt: e.CreatedAt,
			Consumers: consumers,
		})
	}
	return view, nil
}

func timeFromMicros(micros int64) time.Time { return time.UnixMicro(micros).UTC() }
