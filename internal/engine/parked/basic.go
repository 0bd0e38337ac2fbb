package parked

import (
	"context"
	"database/sql"

	"outlog/store"
)

// Commands also act on a log that an older service owns. Reading connections see it in today's format
// (store/older.go), but a transaction does not. That matters for formats 1 and 2, which are called basic here.

// IsLegacyFormat reports whether a log is of format 1 or 2. Its history has no users and no actions on several
// events, and its service lets an operator change only dead events.
func IsLegacyFormat(ctx context.Context, q store.Querier) (bool, error) {
	hasProgressTable, err := HasTable(ctx, q, "outlog_progress")
	return !hasProgressTable, err
}

// HasTable reports whether the file really has a table, or another object of that name.
func HasTable(ctx context.Context, q store.Querier, name string) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM main.sqlite_schema WHERE name = ?`, name), new(int))
}

// execUnlessLegacy runs statements for which a basic log has no place. It returns nil for such a log.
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
