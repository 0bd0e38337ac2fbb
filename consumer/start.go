package consumer

import (
	"context"
	"database/sql"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Check returns an error if the named consumer cannot start at s. Run would return the
// same error. A consumer that has run before always passes, because it ignores s and
// resumes at its cursor.
//
// Errors: ErrPruned, ErrInvalidOption for a position beyond the newest event, or the store's error.
func (s Start) Check(ctx context.Context, q store.Querier, name string) error {
	var position int64
	known, err := store.Found(q.QueryRowContext(ctx, `SELECT position FROM outlog_consumers WHERE name = ?`, name), &position)
	if err != nil {
		return err
	}
	if known {
		s = Start{kind: startStored, position: position}
	}
	_, err = s.resolve(ctx, q)
	return err
}

// takeKept parks the events that pruning has kept below the log's horizon, for a consumer without Apply
// routes that goes to the beginning. No cursor can be there, and they may never have been delivered anywhere.
func (c *Consumer) takeKept(ctx context.Context, tx *store.Tx, keepDiscarded bool) error {
	if c.routes.hasApply { // its state would lack the pruned events before them
		return nil
	}
	positions, err := store.All(ctx, tx, func(rows *sql.Rows, p *int64) error { return rows.Scan(p) },
		`SELECT o.position FROM outlog_consumers c CROSS JOIN outbox o ON o.position <= (SELECT pruned_through FROM outlog_meta) WHERE c.name = ?1 AND `+consumerstate.RoutesEvent("o", "c.types")+`
		AND NOT (?2 AND EXISTS (SELECT 1 FROM outlog_attempts WHERE consumer = ?1 AND event_id = o.event_id AND outcome = 'discarded'))`, c.opts.Name, keepDiscarded)
	if err != nil {
		return err
	}
	if len(positions) == 0 {
		return nil
	}

	queue, err := parked.LoadQueue(ctx, tx, c.opts.Name) // A reload may have changed on_dead since c.queue was made.
	if err != nil {
		return err
	}
	const reason = "retention had kept it, and the consumer began with the oldest event"
	action, err := queue.RecordBulkAction(ctx, tx, "resent", reason, int64(len(positions)))
	if err != nil {
		return err
	}
	_, err = queue.Resend(ctx, tx, parked.HistoryEntry{Reason: reason, PartOf: action}, positions...)
	return err
}
