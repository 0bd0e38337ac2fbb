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
	// Reservations and Notifications are the effects of the two consumers so far.
	Reservations  []Reservation  `json:"reservations"`
	Notifications []Notification `json:"notifications"`
}

// Reservation is the stock that is reserved for one SKU of an order.
type Reservation struct {
	SKU string `json:"sku"`
	Qty int64  `json:"qty"`
	// Shortfall is how many units of the SKU are missing now, for all orders together.
	Shortfall int64 `json:"shortfall"`
}

// Notification is a message to the customer about one event.
type Notification struct {
	EventID string    `json:"event_id"`
	Kind    string    `json:"kind"`
	Body    string    `json:"body"`
	SentAt  time.Time `json:"sent_at"`
}

// EventView is an event of an order and what became of it.
type EventView struct {
	ID        string    `json:"id"`
	Type      string    `json:"type"`
	Version   int64     `json:"version"`
	Position  int64     `json:"position"`
	CreatedAt time.Time `json:"created_at"`
	// PublishedAt is nil unless the relay has stored that the event is on the stream.
	PublishedAt *time.Time `json:"published_at,omitempty"`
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
	view := View{OrderID: orderID}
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

	if view.Events, err = readEvents(ctx, q, orderID); err != nil {
		return View{}, err
	}
	if view.Reservations, err = readReservations(ctx, q, orderID); err != nil {
		return View{}, err
	}
	if view.Notifications, err = readNotifications(ctx, q, orderID); err != nil {
		return View{}, err
	}
	return view, nil
}

func readEvents(ctx context.Context, q store.Querier, orderID string) ([]EventView, error) {
	const selectPublishedAt = `SELECT published_at FROM outbox_status WHERE position = ?`

	events, err := outbox.AggregateFrom(ctx, q, orderAggregate(orderID))
	if err != nil && !errors.Is(err, outbox.ErrPruned) { // The remaining events are enough.
		return nil, err
	}

	views := []EventView{}
	for _, e := range events {
		view := EventView{ID: e.EventID, Type: e.Type, Version: e.AggregateVersion, Position: e.Position, CreatedAt: e.CreatedAt}
		if view.Consumers, err = consumer.Outcomes(ctx, q, e.EventID, e.Position, e.Type); err != nil {
			return nil, err
		}

		var publishedMicros sql.Null[int64]
		if err := q.QueryRowContext(ctx, selectPublishedAt, e.Position).Scan(&publishedMicros); err != nil {
			return nil, err
		}
		if publishedMicros.Valid {
			view.PublishedAt = new(timeFromMicros(publishedMicros.V))
		}
		views = append(views, view)
	}
	return views, nil
}

func readReservations(ctx context.Context, q store.Querier, orderID string) ([]Reservation, error) {
	const query = `
		SELECT sku, qty, ` + shortfallSQL + `
		FROM reservations CROSS JOIN inventory USING (sku)
		WHERE order_id = ?
		ORDER BY sku`

	scan := func(rows *sql.Rows, r *Reservation) error { return rows.Scan(&r.SKU, &r.Qty, &r.Shortfall) }
	reservations, err := store.All(ctx, q, scan, query, orderID)
	return orEmpty(reservations), err
}

func readNotifications(ctx context.Context, q store.Querier, orderID string) ([]Notification, error) {
	const query = `SELECT event_id, kind, body, sent_at FROM notifications WHERE order_id = ? ORDER BY event_id`

	scan := func(rows *sql.Rows, n *Notification) error {
		var sentMicros int64
		err := rows.Scan(&n.EventID, &n.Kind, &n.Body, &sentMicros)
		n.SentAt = timeFromMicros(sentMicros)
		return err
	}
	notifications, err := store.All(ctx, q, scan, query, orderID)
	return orEmpty(notifications), err
}

func timeFromMicros(micros int64) time.Time { return time.UnixMicro(micros).UTC() }
