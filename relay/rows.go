package relay

import (
	"context"
	"fmt"
	"strings"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// A log may have two relays: one to the stream, and one to headquarters. Each has its own
// row in outlog_relay, its own publications, and its own parked events.

// rows selects the tables and rows of one relay.
type rows struct {
	queue string // of its parked events
	other *strings.Replacer
}

var (
	ofStream       = rows{queue: parked.Relay}
	ofHeadquarters = rows{parked.Upstream, strings.NewReplacer("outlog_publications", "outlog_upstream_publications",
		"'main'", "'upstream'", "'relay'", "'"+parked.Upstream+"'")}
)

// in returns a query, which is written for the relay to the stream, for these rows.
func (w rows) in(query string) string {
	if w.other == nil {
		return query
	}
	return w.other.Replace(query)
}

// exec runs statements for these rows, each with the same numbered arguments. what begins the error.
func (w rows) exec(ctx context.Context, tx *store.Tx, what string, args []any, statements ...string) error {
	for _, s := range statements {
		if _, err := tx.ExecContext(ctx, w.in(s), args...); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
	return nil
}
