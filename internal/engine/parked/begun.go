package parked

import (
	"context"

	"outlog/store"
)

// A schedule's own command uses its attempt when it begins, so that no stop or kill repeats it. The mark stays until
// Fail stores that attempt, or the event is finished.

// MarkBegun records that an attempt begins. isParked is false if the event has no row to mark.
func (q Queue) MarkBegun(ctx context.Context, tx *store.Tx, eventID string) (isParked bool, err error) {
	const query = `UPDATE outlog_parked SET begun = 1 WHERE consumer = ? AND event_id = ?`

	marked, err := store.Affected(tx.ExecContext(ctx, query, q.Consumer, eventID))
	return marked > 0, err
}

// HasBegun reports whether an attempt has begun, and has no stored result.
func (q Queue) HasBegun(ctx context.Context, reader store.Querier, eventID string) (bool, error) {
	const query = `SELECT 1 FROM outlog_parked WHERE consumer = ? AND event_id = ? AND begun`
	return store.Found(reader.QueryRowContext(ctx, query, q.Consumer, eventID), new(int))
}
