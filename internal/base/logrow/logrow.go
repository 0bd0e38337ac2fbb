// Package logrow owns the log's own row in outlog_meta. Only store, outbox and pruning name that table too.
// store/schema.sql explains the columns.
package logrow

import (
	"context"
	"database/sql"
)

// Table is the table's name. A file that has it is a log.
const Table = "outlog_meta"

// These SQL expressions let a query read the row in the same snapshot as its other tables.
const (
	// PrunedThroughSQL is the position up to which retention has pruned the log.
	PrunedThroughSQL = `(SELECT pruned_through FROM outlog_meta)`

	// PrunedCreatedAtSQL is the newest time in the ids of the pruned events, in Unix microseconds.
	PrunedCreatedAtSQL = `(SELECT pruned_created_at FROM outlog_meta)`

	// WaitedThroughSQL is the last position from before the timers.
	WaitedThroughSQL = `(SELECT waited_through FROM outlog_meta)`

	// IDSQL is the log's id.
	IDSQL = `(SELECT log_id FROM outlog_meta)`

	// HeadSQL is the position of the last event, even if that is pruned, or 0 if the log has never had one.
	HeadSQL = `max(` + PrunedThroughSQL + `, coalesce((SELECT max(position) FROM outbox), 0))`
)

// RowSQL is a read-only table for joins, with the columns that every version of the log has. Unlike the expressions
// above, it yields no row if the disk has lost that.
const RowSQL = `(SELECT log_id, created_at, pruned_through, pruned_created_at FROM outlog_meta)`

// Querier is a database, a pool or a transaction.
type Querier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// Row is the log's row.
type Row struct {
	LogID           string
	PrunedThrough   int64
	PrunedCreatedAt int64 // in Unix microseconds
	Head            int64 // See HeadSQL.
}

// Read returns the row, or sql.ErrNoRows if the disk has lost it.
func Read(ctx context.Context, q Querier) (row Row, err error) {
	const query = `SELECT log_id, pruned_through, pruned_created_at, ` + HeadSQL + ` FROM outlog_meta`

	err = q.QueryRowContext(ctx, query).Scan(&row.LogID, &row.PrunedThrough, &row.PrunedCreatedAt, &row.Head)
	return row, err
}

// Head returns the value of HeadSQL.
func Head(ctx context.Context, q Querier) (int64, error) {
	row, err := Read(ctx, q)
	return row.Head, err
}

// PrunedThrough returns the value of PrunedThroughSQL.
func PrunedThrough(ctx context.Context, q Querier) (int64, error) {
	row, err := Read(ctx, q)
	return row.PrunedThrough, err
}

// ControlTotal returns the column tally, or 0 in a Go program's log.
func ControlTotal(ctx context.Context, q Querier) (total int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT coalesce(tally, 0) FROM outlog_meta`).Scan(&total)
	return total, err
}

// RenewID gives the log a new random id, and returns it. tx must be a write transaction.
func RenewID(ctx context.Context, tx Querier) (logID string, err error) {
	err = tx.QueryRowContext(ctx, `UPDATE outlog_meta SET log_id = lower(hex(randomblob(8))) RETURNING log_id`).Scan(&logID)
	return logID, err
}

// BackupPositionGap is how many positions a restored backup skips. The log accepts a gap of up to
// a million.
const BackupPositionGap = 500_000

// RunLogTable is the table that only a log of `outlog run` has, in every format.
const RunLogTable = "intake_sources"
