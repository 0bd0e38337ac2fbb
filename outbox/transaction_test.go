package outbox_test

import (
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

// opaqueExecer hides all methods except those of an Execer.
type opaqueExecer struct{ outbox.Execer }

// Without a transaction, the event would be committed independently of the caller's rows.
func TestAppendNeedsATransaction(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	pool := f.db.OpenSQL()
	defer pool.Close()
	conn, err := pool.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()

	type wrapped struct{ *sql.DB }
	for name, tx := range map[string]outbox.Execer{
		"pool":                           pool,
		"connection":                     conn,
		"type that embeds a pool":        wrapped{pool},
		"pool behind an interface":       opaqueExecer{pool},
		"connection behind an interface": opaqueExecer{conn},
	} {
		t.Run(name, func(t *testing.T) {
			// The check sets a pragma. If that stayed on, the second call would assume a transaction.
			for range 2 {
				_, err = f.log.Append(t.Context(), tx, orderPlaced("1"))
				require.ErrorIs(t, err, outbox.ErrTx)
			}
		})
	}

	require.Zero(t, f.head(t))
}

func TestAppendInAnyTransaction(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	pool, err := sql.Open("sqlite", "file:"+f.db.Path()+"?_pragma=busy_timeout(5000)")
	require.NoError(t, err)
	defer pool.Close()
	conn, err := pool.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()

	for _, setting := range []int{0, 1} {
		t.Run(fmt.Sprint("an explicit BEGIN keeps defer_foreign_keys = ", setting), func(t *testing.T) {
			headBefore := f.head(t)
			_, err := conn.ExecContext(t.Context(), `BEGIN IMMEDIATE`)
			require.NoError(t, err)
			_, err = conn.ExecContext(t.Context(), fmt.Sprint(`PRAGMA defer_foreign_keys = `, setting))
			require.NoError(t, err)

			_, err = f.log.Append(t.Context(), conn, orderPlaced("1"))

			require.NoError(t, err)
			var settingAfter int
			require.NoError(t, conn.QueryRowContext(t.Context(), `PRAGMA defer_foreign_keys`).Scan(&settingAfter))
			require.Equal(t, setting, settingAfter)
			_, err = conn.ExecContext(t.Context(), `COMMIT`)
			require.NoError(t, err)
			require.Equal(t, headBefore+1, f.head(t))
		})
	}

	t.Run("a wrapped sql.Tx rolls back", func(t *testing.T) {
		headBefore := f.head(t)
		tx, err := pool.BeginTx(t.Context(), nil)
		require.NoError(t, err)

		_, err = f.log.Append(t.Context(), opaqueExecer{tx}, orderPlaced("1"))
		require.NoError(t, err)
		require.NoError(t, tx.Rollback())

		require.Equal(t, headBefore, f.head(t))
	})

	t.Run("a wrapped store.Tx commits", func(t *testing.T) {
		headBefore := f.head(t)

		require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := f.log.Append(t.Context(), opaqueExecer{tx}, orderPlaced("1"))
			return err
		}))

		require.Equal(t, headBefore+1, f.head(t))
	})
}
