package store_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"testing"

	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestPlainArguments: a value is stored alike whether or not its statement needs the
// conversions of database/sql.
func TestPlainArguments(t *testing.T) {
	db, ctx := open(t, store.Options{}), t.Context()
	for _, value := range []any{nil, "", "a", []byte(nil), []byte{}, []byte{0}, -1, int64(1) << 40, 1.5, true} {
		var stored []string
		for _, id := range []any{1, sql.NullInt64{Int64: 1, Valid: true}} {
			var v string
			require.NoError(t, db.Update(ctx, func(tx *store.Tx) error {
				if _, err := tx.ExecContext(ctx, `REPLACE INTO t VALUES (?, quote(?))`, id, value); err != nil {
					return err
				}
				return tx.QueryRowContext(ctx, `SELECT v FROM t WHERE id = 1`).Scan(&v)
			}))
			stored = append(stored, v)
		}
		require.Equal(t, stored[1], stored[0], "%#v", value)
	}
}

func init() {
	sqlite.MustRegisterScalarFunction("test_panic", 1, func(*sqlite.FunctionContext, []driver.Value) (driver.Value, error) { panic("in a function") })
}

// TestPanicInSQLFunction: the store names the cause and stops, and has lost nothing.
func TestPanicInSQLFunction(t *testing.T) {
	const write = `INSERT INTO t VALUES (2, test_panic(?))`
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Limit)
	defer cancel()
	for name, statement := range map[string]func(*store.Tx){
		"plain argument":     func(tx *store.Tx) { _, _ = tx.ExecContext(ctx, write, 1) },
		"converted argument": func(tx *store.Tx) { _, _ = tx.ExecContext(ctx, write, sql.NullInt64{}) },
		"query":              func(tx *store.Tx) { _ = tx.QueryRowContext(ctx, write+` RETURNING id`, 1).Scan(new(int)) },
		"with open rows": func(tx *store.Tx) {
			_ = tx.QueryRowContext(ctx, `SELECT 1`)
			_, _ = tx.ExecContext(ctx, write, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			other := open(t, store.Options{})
			db, err := store.Open(ctx, store.Options{Path: other.Path()})
			require.NoError(t, err)
			require.NoError(t, db.Update(ctx, func(tx *store.Tx) error { return insert(tx, 1) }))
			require.Panics(t, func() { _ = db.Update(ctx, func(tx *store.Tx) error { statement(tx); return nil }) })
			require.ErrorIs(t, db.Update(ctx, func(tx *store.Tx) error { return insert(tx, 3) }), store.ErrSQLPanic)
			require.ErrorIs(t, db.Run(ctx), store.ErrSQLPanic)
			_ = db.Close()
			var ids string
			require.NoError(t, other.Reader().QueryRow(`SELECT group_concat(id) FROM t`).Scan(&ids))
			require.Equal(t, "1", ids)
		})
	}
}
