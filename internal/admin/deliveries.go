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

// ListDeliveries returns a page of deliveries. An empty page.Consumer selects all consumers and
// relays. An empty page.State selects the dead deliveries, followed by the failing ones.
//
// Errors: consumer.ErrUnknown, delivery.ErrUnknownState, or the store's.
func ListDeliveries(ctx context.Context, db *store.DB, page delivery.Page) ([]delivery.Delivery, error) {
	if err := checkConsumerFilter(ctx, private.Reader(db), page.Consumer); err != nil {
		return nil, err
	}

	states := []delivery.State{page.State}
	if page.State == "" {
		states = []delivery.State{delivery.Dead, delivery.Failing}
	}

	names := []string{page.Consumer}
	if page.Consumer == "" {
		consumers, err := consumerstate.Names(ctx, private.Reader(db))
		if err != nil {
			return nil, err
		}
		names = append(consumers, parked.Relay, parked.Upstream)
	}

	list, err := page.ListAcross(ctx, db, names, states)
	if err != nil {
		return nil, err
	}
	return list, AddLiveState(ctx, db, list)
}

// WithStatus prefixes a response's text with its status code, unless the code is 0 or the text
// already contains it.
func WithStatus(status int, text string) string {
	if code := strconv.Itoa(status); status != 0 && !strings.Contains(text, code) {
		return strings.TrimSpace(code + " " + text)
	}
	return text
}
