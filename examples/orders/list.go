package orders

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"time"

	"outlog/store"
)

const (
	defaultPageRows = 20
	maxPageRows     = 100
)

var orderIDPattern = regexp.MustCompile(`^[0-9A-Z]{26}$`)

// orderSummary is a row of the table orders.
type orderSummary struct {
	OrderID    string    `json:"order_id"`
	CustomerID string    `json:"customer_id"`
	Status     string    `json:"status"`
	TotalCents int64     `json:"total_cents"`
	CreatedAt  time.Time `json:"created_at"`
}

// readOrders returns up to limit orders before an id, newest first, and the id before which the next
// page begins. Ids rise with time, so a page is one range of the primary key at any table size.
func readOrders(ctx context.Context, q store.Querier, before string, limit int) ([]orderSummary, string, error) {
	const query = `SELECT id, customer_id, status, total_cents, created_at FROM orders WHERE id < ? ORDER BY id DESC LIMIT ?`
	const afterAllIDs = "~"

	if before != "" && !orderIDPattern.MatchString(before) {
		return nil, "", badRequest("before", "must be the id of an order")
	}

	scan := func(rows *sql.Rows, o *orderSummary) error {
		var createdMicros int64
		err := rows.Scan(&o.OrderID, &o.CustomerID, &o.Status, &o.TotalCents, &createdMicros)
		o.CreatedAt = timeFromMicros(createdMicros)
		return err
	}
	orders, err := store.All(ctx, q, scan, query, cmp.Or(before, afterAllIDs), limit+1)
	if err != nil {
		return nil, "", fmt.Errorf("list orders: %w", err)
	}

	if len(orders) > limit {
		return orders[:limit], orders[limit-1].OrderID, nil
	}
	return orEmpty(orders), "", nil
}

func (s *Service) serveList(w http.ResponseWriter, r *http.Request) {
	before, limit, err := parsePaging(r, "before")
	if err != nil {
		s.writeError(w, r, err)
		return
	}

	orders, next, err := readOrders(r.Context(), s.node.Store().Reader(), before, limit)
	s.respond(w, r, http.StatusOK, map[string]any{"orders": orders, "next": next}, err)
}

// parsePaging parses the query parameters cursorName and "limit", and rejects all others.
func parsePaging(r *http.Request, cursorName string) (cursor string, limit int, err error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return "", 0, badRequest("query", "is not URL-encoded")
	}
	for name, values := range query {
		if name != cursorName && name != "limit" {
			return "", 0, badRequest(displayName(name), "is not a known parameter")
		}
		if len(values) > 1 {
			return "", 0, badRequest(name, "must not be repeated")
		}
	}

	limit = defaultPageRows
	if text := query.Get("limit"); text != "" {
		limit, _ = strconv.Atoi(text) // Anything but a number is out of range.
	}
	if limit < 1 || limit > maxPageRows {
		return "", 0, badRequest("limit", fmt.Sprintf("must be 1 to %d", maxPageRows))
	}
	return query.Get(cursorName), limit, nil
}

// orEmpty replaces a nil list, which JSON would show as null.
func orEmpty[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}
