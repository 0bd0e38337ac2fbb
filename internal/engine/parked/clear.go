package parked

import (
	"context"
	"database/sql/driver"
	"math"

	"outlog/store"
)

// This file deletes what is stored for events that a reset, a removal or pruning has ended.

// isAfter selects the rows of consumer ?1 after the position ?2.
const isAfter = `consumer = ?1 AND position > ?2`

// Clear deletes all parked events after a position, for the removal of the consumer. It records their last state in the
// history, and returns their number.
func (q Queue) Clear(ctx context.Context, tx *store.Tx, after int64, reasonPrefix string) (int64, error) {
	return q.ClearWhere(ctx, tx, isAfter, after, reasonPrefix)
}

// ClearWhere is Clear for the events that meet an SQL condition, which refers to the consumer as ?1 and to
// conditionArg as ?2.
func (q Queue) ClearWhere(ctx context.Context, tx *store.Tx, condition string, conditionArg any, reasonPrefix string) (int64, error) {
	addToHistory := `
		INSERT INTO outlog_attempts (consumer, event_id, position, attempt, outcome, error, at)
		SELECT consumer, event_id, position, attempts, 'reset', ?3 || state || ': ' || last_error, ?4
		FROM outlog_parked
		WHERE ` + condition

	if _, err := tx.ExecContext(ctx, addToHistory, q.Consumer, conditionArg, reasonPrefix, tx.Now().UnixMicro()); err != nil {
		return 0, err
	}
	return store.Affected(tx.ExecContext(ctx, `DELETE FROM outlog_parked WHERE `+condition, q.Consumer, conditionArg))
}

// Drop deletes the waiting and failing events that meet an SQL condition, and returns their number
// and their lowest position. If nothing is deleted, the position is math.MaxInt64.
//
// In the condition, `o` is the event's row in the outbox, and args are bound to ?2, ?3 and so on.
func (q Queue) Drop(ctx context.Context, tx *store.Tx, condition string, args ...any) (n, first int64, err error) {
	query := `
		DELETE FROM outlog_parked AS k
		WHERE consumer = ?1 AND state IN ('retrying', 'delayed', 'blocked')
			AND EXISTS (SELECT 1 FROM outbox o WHERE o.position = k.position AND ` + condition + `)
		RETURNING position`

	first = math.MaxInt64
	err = tx.Scan(ctx, query, append([]any{q.Consumer}, args...), func(v []driver.Value) bool {
		n++
		first = min(first, valueAs[int64](v[0]))
		return true
	})
	if err != nil {
		return n, first, err
	}

	if n > 0 {
		err = q.UnblockAll(ctx, tx)
	}
	return n, first, err
}

// DropUnwanted is Drop for events of a type that the consumer no longer wants. It keeps the events
// that an operator has redriven, because the operator wants them whatever their type.
func (q Queue) DropUnwanted(ctx context.Context, tx *store.Tx, condition string, args ...any) (n int64, err error) {
	n, _, err = q.Drop(ctx, tx, condition+` AND NOT `+HasRequest("?1", "o.position", IsRedrive), args...)
	return n, err
}

// Remove clears the queue of a consumer that is removed, and returns how many events were
// parked. A new consumer of its name inherits no discard, no corrected payload and no request.
func (q Queue) Remove(ctx context.Context, tx *store.Tx) (events int64, err error) {
	const forgetActions = `
		DELETE FROM outlog_discards WHERE consumer = ?1;
		DELETE FROM outlog_cancellations WHERE consumer = ?1;
		DELETE FROM outlog_corrections WHERE consumer = ?1;
		DELETE FROM outlog_delivery_requests WHERE consumer = ?1`
	const beforeAllPositions = -1

	if _, err := tx.ExecContext(ctx, forgetActions, q.Consumer); err != nil {
		return 0, err
	}
	if err := q.removeStats(ctx, tx); err != nil {
		return 0, err
	}
	if _, err := q.RecordAction(ctx, tx, Action{Verb: VerbRemoved}); err != nil {
		return 0, err
	}
	return q.Clear(ctx, tx, beforeAllPositions, "consumer removed: ")
}

// ForgetPruned deletes the corrected payloads and the requests of the events at positions first to last, in the
// transaction that prunes them.
func ForgetPruned(ctx context.Context, tx *store.Tx, first, last int64) error {
	const statements = `
		DELETE FROM outlog_corrections WHERE position BETWEEN ?1 AND ?2;
		DELETE FROM outlog_delivery_requests WHERE position BETWEEN ?1 AND ?2;
		UPDATE outlog_attempts INDEXED BY outlog_attempts_corrected SET payload = NULL
		WHERE payload IS NOT NULL AND position BETWEEN ?1 AND ?2`

	_, err := tx.ExecContext(ctx, statements, first, last)
	return err
}
