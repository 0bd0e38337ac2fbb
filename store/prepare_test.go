package store_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// TestPreparedStatementsAreGuarded: a prepared statement cannot end the transaction, is not interrupted, is
// undone with its callback, and does not outlive it.
func TestPreparedStatementsAreGuarded(t *testing.T) {
	db := open(t, store.Options{})
	ctx := t.Context()
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	for id, end := range []error{nil, errors.New("undone")} {
		var kept *store.Tx
		var add *sql.Stmt
		var rows *sql.Rows
		require.ErrorIs(t, db.Update(ctx, func(tx *store.Tx) error {
			kept = tx
			commit, err := tx.PrepareContext(ctx, `COMMIT`)
			if err == nil {
				_, err = commit.ExecContext(ctx)
			}
			require.ErrorIs(t, err, store.ErrControl)
			add, err = tx.PrepareContext(ctx, `INSERT INTO t (id) VALUES (?)`)
			require.NoError(t, err)
			_, err = add.ExecContext(cancelled, id)
			require.NoError(t, err)
			list, err := tx.PrepareContext(ctx, `SELECT id FROM t`)
			require.NoError(t, err)
			rows, err = list.QueryContext(ctx)
			require.NoError(t, err)
			return end
		}), end)

		_, err := add.ExecContext(ctx, 7)
		require.Error(t, err)
		require.False(t, rows.Next())
		require.ErrorIs(t, rows.Err(), store.ErrTxDone)
		_, err = kept.PrepareContext(ctx, `SELECT 1`)
		require.ErrorIs(t, err, store.ErrTxDone)
		require.Equal(t, map[int]bool{0: true}, stored(t, db))
	}
}
