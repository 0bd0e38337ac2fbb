package consumerstate

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file has the consumers' cursors. parked.Queue.SaveCursor stores that of a dispatcher.

// LowestCursorSQL is the lowest cursor, or NULL without consumers. It works on a log of any version.
const LowestCursorSQL = `(SELECT min(position) FROM outlog_consumers)`

// These SQL expressions are about the consumers of the application's events. They leave out the own targets of
// schedules, and work on a log of any version.
const (
	AnyExistsSQL   = `EXISTS (SELECT 1 FROM outlog_consumers c WHERE NOT ` + IsJobSQL + `)`
	LowestStartSQL = `(SELECT min(start_position) FROM outlog_consumers c WHERE NOT ` + IsJobSQL + `)` // NULL without any
)

// Cursor is the part of a consumer's row that a batch of Apply handlers depends on. It is zero if there is no row.
type Cursor struct {
	Position, AheadThrough, Generation int64
	BackoffResetAt                     int64
	IsPaused, AnyParked                bool
}

// ReadCursor avoids the cost of database/sql, because every batch begins with it.
func ReadCursor(ctx context.Context, from parked.Scanner, name string) (c Cursor, err error) {
	const query = `
		SELECT position, ahead_through, generation, paused, nudged_at,
			EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1)
		FROM outlog_consumers
		WHERE name = ?1`

	err = from.Scan(ctx, query, []any{name}, func(columns []driver.Value) bool {
		c.Position, _ = columns[0].(int64)
		c.AheadThrough, _ = columns[1].(int64)
		c.Generation, _ = columns[2].(int64)
		c.IsPaused = columns[3] != int64(0)
		c.BackoffResetAt, _ = columns[4].(int64)
		c.AnyParked = columns[5] != int64(0)
		return true
	})
	return c, err
}

// Advance moves a cursor forward. It changes no row if something else has moved or reset the cursor.
func Advance(ctx context.Context, tx *store.Tx, name string, generation, from, to int64) (sql.Result, error) {
	const query = `
		UPDATE outlog_consumers SET position = ?, updated_at = ?
		WHERE name = ? AND generation = ? AND position = ?`

	return tx.ExecContext(ctx, query, to, tx.Now().UnixMicro(), name, generation, from)
}

// Reset stores the cursor after a reset. The new generation keeps any batch or checkpoint that began earlier from
// committing.
func Reset(ctx context.Context, tx *store.Tx, name string, position, aheadThrough int64) error {
	// A backward reset also lowers the positions that must not exceed the cursor. The events that stay finished after it
	// have not waited for the replayed ones.
	const query = `
		UPDATE outlog_consumers
		SET position = ?2, ahead_through = ?3, generation = generation + 1, updated_at = ?4,
			start_position = min(start_position, ?2),
			inbox_through = min(inbox_through, ?2),
			unordered_through = iif(?3 > ?2, ?3, min(unordered_through, ?2))
		WHERE name = ?1`

	_, err := tx.ExecContext(ctx, query, name, position, aheadThrough, tx.Now().UnixMicro())
	return err
}

// SumLaggingCursors adds up the cursors that are more than some events behind the log's head.
func SumLaggingCursors(ctx context.Context, q store.Querier, lag int64) (sum int64, err error) {
	const query = `
		SELECT coalesce(sum(position), 0) FROM outlog_consumers
		WHERE position < (SELECT max(position) FROM outbox) - ?`

	err = q.QueryRowContext(ctx, query, lag).Scan(&sum)
	return sum, err
}
