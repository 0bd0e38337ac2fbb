package admin

import (
	"context"
	"strconv"
	"strings"

	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/store"
)

// ListDeliveries returns a page of deliveries. Without a consumer it has those of all, and without
// a state the dead ones, followed by the failing ones.
//
// Errors: consumer.ErrUnknown, delivery.ErrUnknownState, or the store's.
func ListDeliveries(ctx context.Context, db *store.DB, page delivery.Page) ([]delivery.Delivery, error) {
	if err := checkPlace(ctx, private.Reader(db), page.Consumer); err != nil {
		return nil, err
	}
	names, states := []string{page.Consumer}, []delivery.State{page.State}
	if page.State == "" {
		states = []delivery.State{delivery.Dead, delivery.Failing}
	}
	if page.Consumer == "" {
		all, err := consumerstate.Names(ctx, private.Reader(db))
		if err != nil {
			return nil, err
		}
		names = append(all, parked.Relay, parked.Upstream)
	}

	list, err := page.ListAcross(ctx, db, names, states)
	if err != nil {
		return nil, err
	}
	return list, AddLiveState(ctx, db, list)
}

// WithStatus puts a response's status before its text, unless the text has it or it is 0.
func WithStatus(status int, text string) string {
	if code := strconv.Itoa(status); status != 0 && !strings.Contains(text, code) {
		return strings.TrimSpace(code + " " + text)
	}
	return text
}
