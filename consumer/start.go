package consumer

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Check returns an error if the named consumer cannot start at s. Run would return the same error.
// A consumer that has run before ignores s and resumes at its cursor, so that cursor is checked
// instead.
//
// Errors: ErrPruned, ErrInvalidOption for a position beyond the newest event, or the store's error.
func (s Start) Check(ctx context.Context, q store.Querier, name string) error {
	const query = `SELECT position FROM outlog_consumers WHERE name = ?`

	var position int64
	hasRun, err := store.Found(q.QueryRowContext(ctx, query, name), &position)
	if err != nil {
		return err
	}
	if hasRun {
		s = Start{kind: startStored, position: position}
	}

	_, err = s.resolve(ctx, q)
	return err
}

// resolve returns the cursor of a consumer that begins at s. It returns ErrPruned if the events after that
// cursor may have been pruned.
func (s Start) resolve(ctx context.Context, q store.Querier) (int64, error) {
	const query = `
		SELECT pruned_through, max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0))
		FROM outlog_meta`

	var prunedThrough, head int64
	if err := q.QueryRowContext(ctx, query).Scan(&prunedThrough, &head); err != nil {
		return 0, err
	}

	switch {
	case s.kind == startBeginning:
		return prunedThrough, nil
	case s.kind == startNow:
		return head, nil
	case s.position < prunedThrough:
		return 0, fmt.Errorf("%w: %d; the first position still held is %d, so %d is the lowest to start after",
			ErrPruned, s.position, prunedThrough+1, prunedThrough)
	case s.position > head && s.kind == startAt:
		return 0, invalidOption("position", s.position, fmt.Sprintf("at most the log's head, %d", head))
	}
	return s.position, nil
}

// warnOfPrunedHistory warns a consumer that has asked for the whole log if part of it was pruned.
func warnOfPrunedHistory(logger *slog.Logger, prunedThrough int64) {
	if prunedThrough == 0 {
		return
	}
	logger.Warn("the consumer starts at the beginning of the log, but misses the earlier events that were pruned",
		"pruned_through", prunedThrough,
		"advice", "if it needs the whole history, fill in the earlier state from your tables or from an archive")
}

// parkRetainedEvents gives a consumer that starts at the beginning the old events that pruning has
// kept, such as another consumer's dead letters. Every cursor starts after the pruned range, so
// these events are parked as due instead. If keepDiscarded is true, the events that were discarded
// for this consumer stay discarded.
//
// Do not call it for a consumer with Apply routes. Its handlers would build their state from an
// incomplete history.
func parkRetainedEvents(ctx context.Context, tx *store.Tx, name string, keepDiscarded bool) error {
	query := `
		SELECT o.position
		FROM outlog_consumers c
		CROSS JOIN outbox o ON o.position <= (SELECT pruned_through FROM outlog_meta)
		WHERE c.name = ?1 AND ` + consumerstate.RoutesEvent("o", "c.types") + `
			AND NOT (?2 AND ` + parked.IsDiscarded + `)`

	scan := func(rows *sql.Rows, position *int64) error { return rows.Scan(position) }
	positions, err := store.All(ctx, tx, scan, query, name, keepDiscarded)
	if err != nil {
		return err
	}
	if len(positions) == 0 {
		return nil
	}

	queue, err := parked.LoadQueue(ctx, tx, name) // A reload may have changed on_dead since the start.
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
