package orders

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"

	"outlog/store"
)

// stockLevel is a row of the table inventory.
type stockLevel struct {
	SKU       string `json:"sku"`
	OnHand    int64  `json:"on_hand"`
	Reserved  int64  `json:"reserved"`
	Shortfall int64  `json:"shortfall"` // reserved, but not on hand
}

const (
	shortfallSQL = `max(0, reserved - on_hand)`
	stockColumns = `sku, on_hand, reserved, ` + shortfallSQL
)

// readStock returns up to limit articles after a SKU, and the SKU after which the next page begins.
func readStock(ctx context.Context, q store.Querier, after string, limit int) ([]stockLevel, string, error) {
	const query = `SELECT ` + stockColumns + ` FROM inventory WHERE sku > ? ORDER BY sku LIMIT ?`

	scan := func(rows *sql.Rows, s *stockLevel) error {
		return rows.Scan(&s.SKU, &s.OnHand, &s.Reserved, &s.Shortfall)
	}
	levels, err := store.All(ctx, q, scan, query, after, limit+1)
	if err != nil {
		return nil, "", fmt.Errorf("list the stock: %w", err)
	}

	if len(levels) > limit {
		return levels[:limit], levels[limit-1].SKU, nil
	}
	return orEmpty(levels), "", nil
}

// setStock stores how many units of an article are on hand. Its reservations stay.
func (s *Service) setStock(ctx context.Context, sku string, onHand int64) (level stockLevel, err error) {
	const query = `
		INSERT INTO inventory (sku, on_hand) VALUES (?, ?)
		ON CONFLICT (sku) DO UPDATE SET on_hand = excluded.on_hand
		RETURNING ` + stockColumns

	if err := checkName("sku", sku); err != nil {
		return level, err
	}
	if onHand < 0 {
		return level, badRequest("on_hand", "must not be negative")
	}

	err = s.node.Update(ctx, func(tx *store.Tx) error {
		return tx.QueryRowContext(ctx, query, sku, onHand).Scan(&level.SKU, &level.OnHand, &level.Reserved, &level.Shortfall)
	})
	return level, err
}

func (s *Service) serveStock(w http.ResponseWriter, r *http.Request) {
	after, limit, err := parsePaging(r, "after")
	if err != nil {
		s.writeError(w, r, err)
		return
	}

	levels, next, err := readStock(r.Context(), s.node.Store().Reader(), after, limit)
	s.respond(w, r, http.StatusOK, map[string]any{"inventory": levels, "next": next}, err)
}

func (s *Service) serveSetStock(w http.ResponseWriter, r *http.Request) {
	level, err := s.setStockFromRequest(w, r)
	s.respond(w, r, http.StatusOK, level, err)
}

func (s *Service) setStockFromRequest(w http.ResponseWriter, r *http.Request) (stockLevel, error) {
	if err := checkContentType(r); err != nil {
		return stockLevel{}, err
	}
	body, err := readBody(w, r, maxBodyBytes, "body")
	if err != nil {
		return stockLevel{}, err
	}
	reader, err := newJSONReader(body)
	if err != nil {
		return stockLevel{}, err
	}

	var onHand int64
	if err := reader.readObject("", []jsonField{{"on_hand", reader.intReader(&onHand)}}); err != nil {
		return stockLevel{}, err
	}
	return s.setStock(r.Context(), r.PathValue("sku"), onHand)
}
