package store_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestTroubleWhileAnotherConnectionHoldsTheLock: it is named while a caller still waits,
// and its end is noticed although no caller writes again.
func TestTroubleWhileAnotherConnectionHoldsTheLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := open(t, store.Options{BusyTimeout: 1500 * time.Millisecond})
		run(t, db)
		pool := db.OpenSQL()
		defer pool.Close()
		forgotten, err := pool.Begin()
		require.NoError(t, err)
		failed := make(chan error, 1)
		go func() { failed <- db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, 1) }) }()
		require.Eventually(t, func() bool { _, err := db.Trouble(); return err != nil }, testkit.Limit, time.Millisecond)
		require.Empty(t, failed, "it is named before the caller gives up")
		since, err := db.Trouble()
		require.ErrorIs(t, err, store.ErrLocked)
		require.ErrorIs(t, testkit.Receive(t, failed), store.ErrLocked)
		still, err := db.Trouble()
		require.ErrorIs(t, err, store.ErrLocked)
		require.WithinDuration(t, since, still, 2*time.Second)
		require.NoError(t, forgotten.Rollback())
		require.Eventually(t, func() bool { _, err := db.Trouble(); return err == nil }, testkit.Limit, time.Millisecond)
	})
}

// TestTroubleOfOneCallback: a callback that always meets an error of the database is
// trouble although all others succeed, until it succeeds itself.
func TestTroubleOfOneCallback(t *testing.T) {
	db := open(t, store.Options{})
	size := 10 << 20
	large := func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `INSERT INTO t (v) VALUES (hex(zeroblob(?)))`, size)
		return err
	}
	require.NoError(t, store.SetMaxPages(db, "300"))
	require.Error(t, db.Update(t.Context(), large))
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, 1) }))
	_, err := db.Trouble()
	require.True(t, store.IsFull(err), "%v", err)
	size = 1
	require.NoError(t, db.Update(t.Context(), large))
	_, err = db.Trouble()
	require.NoError(t, err)
}

// run runs db.Run until the test ends.
func run(t *testing.T, db *store.DB) {
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- db.Run(ctx) }()
	t.Cleanup(func() { stop(); require.NoError(t, testkit.Receive(t, ended)) })
}
