package parked

import (
	"context"
	"database/sql"

	"outlog/store"
)

// Commands also act on a log that an older service owns, and that is not migrated yet. The store
// shows such a log in today's format to reading connections, but not to a write transaction. That
// matters only for formats 1 and 2.

// IsLegacyFormat reports whether a log has format 1 or 2. The history of such a log records neither
// users nor bulk actions, and its service lets an operator change only dead events.
func IsLegacyFormat(ctx context.Context, q store.Querier) (bool, error) {
	hasProgressTable, err := HasTable(ctx, q, "outlog_progress")
	return !hasProgressTable, err
}

// HasTable reports whether the file really has a table, or another object of that name.
func HasTable(ctx context.Context, q store.Querier, name string) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM main.sqlite_schema WHERE name = ?`, name), new(int))
}

// HasColumn reports whether a table of the file has a column. That is false if the table is missing.
func HasColumn(ctx context.Context, q store.Querier, table, column string) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM pragma_table_info(?, 'main') WHERE name = ?`, table, column), new(int))
}

// execUnlessLegacy runs statements that need the tables or columns of format 3. On an older log it
// does nothing, and returns a nil result.
func execUnlessLegacy(ctx context.Context, tx *store.Tx, statements string, args ...any) (sql.Result, error) {
	isLegacy, err := IsLegacyFormat(ctx, tx)
	if err != nil {
		return nil, err
	}
	if isLegacy {
		return nil, nil
	}
	return tx.ExecContext(ctx, statements, args...)
}
