// Package logrow reads the log's own row in outlog_meta, for the packages that do not own it. schema.sql explains
// the columns.
package logrow

import (
	"context"
	"database/sql"
)

// These SQL expressions let a query read the row in the same snapshot as its other tables.
const (
	// PrunedThroughSQL is the position up to which retention has pruned the log.
	PrunedThroughSQL = `(SELECT pruned_through FROM outlog_meta)`

	// HeadSQL is the position of the last event, even if that is pruned, or 0 if the log has never had one.
	HeadSQL = `max(` + PrunedThroughSQL + `, coalesce((SELECT max(position) FROM outbox), 0))`
)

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
func Head(ctx context.Context, q Querier) (position int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT `+HeadSQL).Scan(&position)
	return position, err
}
