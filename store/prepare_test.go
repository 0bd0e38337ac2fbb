package store_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/store"
)

// A prepared statement cannot end the transaction, is not interrupted, is
// undone with its callback, and does not outlive it.
func TestPreparedStatementsAreGuarded(t *testing.T) {
	db := openWithTable(t, store.Options{})
	ctx := t.Context()
	cancelled, cancel := context.WithCancel(ctx)
	cancel()

	for id, callbackResult := range []error{nil, errors.New("roll back")} {
		var leakedTx *store.Tx
		var leakedInsert *sql.Stmt
		var leakedRows *sql.Rows
		err := db.Update(ctx, func(tx *store.Tx) error {
			leakedTx = tx

			commit, err := tx.PrepareContext(ctx, `COMMIT`)
			if err == nil {
				_, err = commit.ExecContext(ctx)
			}
			require.ErrorIs(t, err, store.ErrControl)

			leakedInsert, err = tx.PrepareContext(ctx, `INSERT INTO t (id) VALUES (?)`)
			require.NoError(t, err)
			_, err = leakedInsert.ExecContext(cancelled, id)
			require.NoError(t, err, "a cancelled context does not interrupt it")

			query, err := tx.PrepareContext(ctx, `SELECT id FROM t`)
			require.NoError(t, err)
			leakedRows, err = query.QueryContext(ctx)
			require.NoError(t, err)
			return callbackResult
		})
		require.ErrorIs(t, err, callbackResult)

		// Nothing is usable after the callback.
		_, err = leakedInsert.ExecContext(ctx, 7)
		require.Error(t, err)
		require.False(t, leakedRows.Next())
		require.ErrorIs(t, leakedRows.Err(), store.ErrTxDone)
		_, err = leakedTx.PrepareContext(ctx, `SELECT 1`)
		require.ErrorIs(t, err, store.ErrTxDone)

		require.Equal(t, []int{0}, storedIDs(t, db), "only the first callback commits")
	}
}
