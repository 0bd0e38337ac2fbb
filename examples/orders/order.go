package orders

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"strings"
	"unicode"

	"outlog/outbox"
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
	case strings.Trim(value, " ") != value:
		return badRequest(field, "must not begin or end with a space")
	case len(value) > MaxNameBytes:
		return badRequest(field, fmt.Sprintf("has %d bytes, the limit is %d", len(value), MaxNameBytes))
	case strings.ContainsFunc(value, isForbidden):
		return badRequest(field, "has a control character, or one that is not valid UTF-8")
	}
	return nil
}

// explainTooLarge turns the refusal of a huge event into an *InputError, and returns other errors unchanged.
func explainTooLarge(err error) error {
	if invalid, ok := errors.AsType[*outbox.InvalidEventError](err); ok && invalid.Field == "Payload" {
		reason := fmt.Sprintf("make an event of more than %d bytes: split the order", outbox.MaxEventBytes)
		return &InputError{Status: http.StatusRequestEntityTooLarge, Field: "lines", Reason: reason}
	}
	return err
}
