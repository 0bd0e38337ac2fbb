package store_test

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

func TestFailedScriptSwallowsNoLaterWrite(t *testing.T) {
	scripts := map[string]string{
		"deferred":  `BEGIN; INSERT INTO t (id) VALUES (1); INSERT INTO t (id) VALUES (1); COMMIT`,
		"immediate": `BEGIN IMMEDIATE; INSERT INTO t (id) VALUES (1); SELECT missing; COMMIT`,
		"savepoint": `SAVEPOINT a; INSERT INTO t (id) VALUES (1); SELECT missing; RELEASE a`,
		"aborted":   `BEGIN; INSERT OR ROLLBACK INTO t (id) VALUES (1), (1)`,
	}
	for name, script := range scripts {
		for mode, opts := range map[string]store.Options{"default": {}, "ShareSyncs": {ShareSyncs: true}} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				w := newPathWriter(t, opts, newFakeDisk())
				_, err := w.pool.ExecContext(t.Context(), script)
				require.Error(t, err)

				require.NoError(t, writePaths["statement"](w, 2, func() {}))

				require.Equal(t, []int{2}, storedIDs(t, w.db))
				require.NoError(t, w.db.Update(t.Context(), inserting(3)))
			})
		}
	}
}

func TestFailedScriptOnASingleConnection(t *testing.T) {
	w := newPathWriter(t, store.Options{}, newFakeDisk())
	w.pool.SetMaxOpenConns(1)
	exec := func(query string) error {
		_, err := w.pool.ExecContext(t.Context(), query)
		return err
	}

	require.Error(t, exec(`BEGIN IMMEDIATE; SELECT missing; COMMIT`))
	require.ErrorIs(t, exec(`INSERT INTO t (id) VALUES (2)`), store.ErrTxAborted)
	require.NoError(t, w.db.Update(t.Context(), doNothing), "the lock is free")
	require.ErrorIs(t, exec(`ROLLBACK`), store.ErrTxAborted)

	// A transaction that has begun without an error stays open.
	require.NoError(t, exec(`BEGIN; INSERT INTO t (id) VALUES (1)`))
	require.Error(t, exec(`INSERT INTO t (id) VALUES (1)`))
	require.Error(t, exec(`BEGIN`))
	require.NoError(t, exec(`COMMIT`))

	require.Equal(t, []int{1}, storedIDs(t, w.db))
}

func TestBeginThatTimesOutLeavesNoTransaction(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	conn, err := newPathWriter(t, store.Options{}, newFakeDisk()).pool.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()

	for range 5000 {
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(random.IntN(30))*time.Microsecond)
		_, beginErr := conn.ExecContext(ctx, `BEGIN IMMEDIATE`)
		cancel()

		_, rollbackErr := conn.ExecContext(t.Context(), `ROLLBACK`)
		require.Equal(t, beginErr == nil, rollbackErr == nil, "BEGIN: %v; ROLLBACK: %v", beginErr, rollbackErr)
	}
}

func TestCancelledEndOfATransactionSwallowsNoLaterWrite(t *testing.T) {
	for _, end := range []string{"COMMIT", "ROLLBACK"} {
		t.Run(end, func(t *testing.T) {
			w := newPathWriter(t, store.Options{}, newFakeDisk())
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			conn, err := w.pool.Conn(ctx)
			require.NoError(t, err)
			_, err = conn.ExecContext(ctx, `BEGIN IMMEDIATE; INSERT INTO t (id) VALUES (1)`)
			require.NoError(t, err)

			cancel()
			_, err = conn.ExecContext(ctx, end)
			require.ErrorIs(t, err, context.Canceled)
			require.NoError(t, conn.Close())
			require.NoError(t, writePaths["statement"](w, 2, func() {}))

			require.Equal(t, []int{2}, storedIDs(t, w.db))
		})
	}
}
