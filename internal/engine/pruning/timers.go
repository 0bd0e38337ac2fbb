package pruning

import (
	"context"
	"time"

	"outlog/store"
)

// sqlSelectExpiredTimers selects up to ?2 timers that were cancelled before ?1. The timer of a reminder in the log
// is pruned with its event, and one that is set aside waits for an operator.
const sqlSelectExpiredTimers = `
	SELECT event_id FROM outlog_timers WHERE cancelled_at < ?1 AND NOT in_log AND NOT set_aside ORDER BY cancelled_at LIMIT ?2`

// HasCancelledTimers reports whether PruneCancelledTimers would delete any.
func HasCancelledTimers(ctx context.Context, q store.Querier, before time.Time) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, sqlSelectExpiredTimers, before.UnixMicro(), 1), new(string))
}

// PruneCancelledTimers deletes up to limit timers that were cancelled before a time, and returns their number.
// Their ids then count as pruned.
func PruneCancelledTimers(ctx context.Context, tx *store.Tx, before time.Time, limit int) (int64, error) {
	const keepIDs = `INSERT OR IGNORE INTO outlog_pruned_ids (event_id) ` + sqlSelectExpiredTimers
	const deleteTimers = `DELETE FROM outlog_timers WHERE event_id IN (` + sqlSelectExpiredTimers + `)`

	if _, err := tx.ExecContext(ctx, keepIDs, before.UnixMicro(), limit); err != nil {
		return 0, err
	}
	return store.Affected(tx.ExecContext(ctx, deleteTimers, before.UnixMicro(), limit))
}
