package orders

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"strings"
	"unicode"

	"outlog/outbox"
	"outlog/store"
)

// Limits of an order. The number of lines is limited only by the size of the event,
// outbox.MaxEventBytes.
const (
	// MaxNameBytes limits the length of customer_id and sku.
	MaxNameBytes = 128
	// MaxQty limits the quantity of a line, so that sums over all orders cannot overflow.
	MaxQty = 1_000_000_000
)

// Order is what a customer asks for.
type Order struct {
	CustomerID string `json:"customer_id"`
	Lines      []Line `json:"lines"`
}

// Place stores the order and appends the event OrderCreated, in one transaction. If key is
// not empty, it is an idempotency key: repeating the call returns the first receipt and
// writes nothing.
//
// Errors: *InputError, ErrKeyReused, or the store's. Cost: four statements,
// two more with a key.
func (s *Service) Place(ctx context.Context, key string, o Order) (Receipt, error) {
	return s.place(ctx, key, o, nil)
}

// place is Place with headers for the event.
func (s *Service) place(ctx context.Context, key string, o Order, headers map[string]string) (Receipt, error) {
	total, err := o.validate()
	if err != nil {
		return Receipt{}, err
	}

	id := s.node.Store().NewID()
	created := OrderCreated{OrderID: id, CustomerID: o.CustomerID, Lines: o.Lines, TotalCents: total}
	payload, err := json.Marshal(created)
	if err != nil {
		return Receipt{}, err
	}

	const emptyHeaders = "{}"
	if len(payload)+len(emptyHeaders) > outbox.MaxEventBytes {
		return Receipt{}, &InputError{
			Status: http.StatusRequestEntityTooLarge,
			Field:  "lines",
			Reason: fmt.Sprintf("make an event of %d bytes, the limit is %d: split the order",
				len(payload), outbox.MaxEventBytes),
		}
	}

	return s.runIdempotent(ctx, key, o.requestHash(), func(tx *store.Tx) (Receipt, error) {
		return s.insertOrder(ctx, tx, created, payload, headers)
	})
}

// insertOrder writes the order, its lines and its event. payload is the order as JSON.
func (s *Service) insertOrder(
	ctx context.Context, tx *store.Tx, order OrderCreated, payload []byte, headers map[string]string,
) (Receipt, error) {
	_, err := tx.ExecContext(ctx, `INSERT INTO orders (id, customer_id, status, version, total_cents, created_at)
		VALUES (?, ?, 'created', 1, ?, ?)`, order.OrderID, order.CustomerID, order.TotalCents, tx.Now().UnixMicro())
	if err != nil {
		return Receipt{}, fmt.Errorf("insert order: %w", err)
	}
	if err := insertLines(ctx, tx, order, payload); err != nil {
		return Receipt{}, fmt.Errorf("insert order lines: %w", err)
	}

	return s.appendEvent(ctx, tx, outbox.Event{
		AggregateType: AggregateType,
		AggregateID:   order.OrderID,
		Version:       1,
		Type:          TypeOrderCreated,
		Payload:       payload,
		Headers:       headers,
	})
}

// insertLines inserts all of an order's lines with one statement, which reads them from the event's
// JSON payload. A single line is inserted directly, which takes a third of the time.
func insertLines(ctx context.Context, tx *store.Tx, o OrderCreated, payload []byte) (err error) {
	if len(o.Lines) == 1 {
		l := o.Lines[0]
		_, err = tx.ExecContext(ctx, `
			INSERT INTO order_lines (order_id, line_no, sku, qty, unit_price_cents)
			VALUES (?, 1, ?, ?, ?)`,
			o.OrderID, l.SKU, l.Qty, l.UnitPriceCents)
		return err
	}

	_, err = tx.ExecContext(ctx, `
		INSERT INTO order_lines (order_id, line_no, sku, qty, unit_price_cents)
		SELECT ?1, key + 1, value ->> 'sku', value ->> 'qty', value ->> 'unit_price_cents'
		FROM json_each(?2, '$.lines')`,
		o.OrderID, string(payload))
	return err
}

// appendEvent appends an order's event to the log, and returns the receipt for it.
func (s *Service) appendEvent(ctx context.Context, tx *store.Tx, e outbox.Event) (Receipt, error) {
	appended, err := s.node.Append(ctx, tx, e)
	if err != nil {
		return Receipt{}, err
	}
	return Receipt{OrderID: e.AggregateID, EventID: appended[0].ID, Position: appended[0].Position}, nil
}

// validate returns the order's total, or an *InputError for its first invalid field.
func (o Order) validate() (totalCents int64, err error) {
	if err := checkName("customer_id", o.CustomerID); err != nil {
		return 0, err
	}
	if len(o.Lines) == 0 {
		return 0, badRequest("lines", "must have at least one line")
	}

	for i, line := range o.Lines {
		field := func(name string) string { return fmt.Sprintf("lines[%d].%s", i, name) }
		if err := checkName(field("sku"), line.SKU); err != nil {
			return 0, err
		}

		switch {
		case line.Qty < 1:
			return 0, badRequest(field("qty"), "must be at least 1")
		case line.Qty > MaxQty:
			return 0, badRequest(field("qty"), fmt.Sprintf("must be at most %d", MaxQty))
		case line.UnitPriceCents < 0:
			return 0, badRequest(field("unit_price_cents"), "must not be negative")
		case line.UnitPriceCents > (math.MaxInt64-totalCents)/line.Qty:
			return 0, badRequest(field("unit_price_cents"),
				fmt.Sprintf("makes the total exceed %d cents", int64(math.MaxInt64)))
		}
		totalCents += line.Qty * line.UnitPriceCents
	}
	return totalCents, nil
}

func checkName(field, value string) error {
	isForbidden := func(r rune) bool { return unicode.IsControl(r) || r == unicode.ReplacementChar }
	switch {
	case strings.TrimSpace(value) == "":
		return badRequest(field, "must not be empty")
	case len(value) > MaxNameBytes:
		return badRequest(field, fmt.Sprintf("has %d bytes, the limit is %d", len(value), MaxNameBytes))
	case strings.ContainsFunc(value, isForbidden):
		return badRequest(field, "has a control character, or one that is not valid UTF-8")
	}
	return nil
}
