package parked

import (
	"cmp"
	"context"
	"database/sql"

	"outlog/outbox"
	"outlog/store"
)

// Group is how many events DoneAll takes. A statement for so many costs each of them much
// less than one of its own, and is prepared only once when its text is always the same.
const Group = 16

// InGroup is the list of a statement for a group, whose arguments from the third on are IDs.
const InGroup = `?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18`

// IDs returns the arguments for InGroup: 1 to Group event ids, the last one repeated.
func IDs(eventIDs []string) []any {
	args := make([]any, Group)
	for i := range args {
		args[i] = eventIDs[min(i, len(eventIDs)-1)]
	}
	return args
}

// DoneAll is Done for 1 to Group events that are running. After ErrNotRunning the caller
// must undo the transaction.
func (q Queue) DoneAll(ctx context.Context, tx *store.Tx, eventIDs []string) error {
	args := append([]any{q.Consumer, Running}, IDs(eventIDs)...)
	lines, err := store.All(ctx, tx, func(rows *sql.Rows, a *outbox.Aggregate) error { return rows.Scan(&a.Type, &a.ID) }, selectLines, args...)
	if err != nil {
		return err
	}
	if n, err := store.Affected(tx.ExecContext(ctx, deleteGroup, args...)); err != nil || n != int64(len(eventIDs)) {
		return cmp.Or(err, ErrNotRunning)
	}
	for _, a := range lines {
		if _, err := q.Next(ctx, tx, a); err != nil {
			return err
		}
	}
	return nil
}

const (
	// selectLines finds the aggregates in which an event waits for one of the group.
	selectLines = `SELECT DISTINCT aggregate_type, aggregate_id FROM outlog_parked k WHERE consumer = ?1 AND +state = ?2 AND event_id IN (` + InGroup + `)
		AND EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND aggregate_type = k.aggregate_type AND aggregate_id = k.aggregate_id AND state = 'blocked')`
	// The + keeps SQLite from reading all that are running.
	deleteGroup = `DELETE FROM outlog_parked WHERE consumer = ?1 AND +state = ?2 AND event_id IN (` + InGroup + `)`
)
