package store_test

import (
	"runtime"
	"runtime/debug"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// behindAnotherCaller calls fn while another caller is inserting row 1, and lets that caller finish
// when fn's Update is queued.
func behindAnotherCaller(t *testing.T, db *store.DB, fn func()) {
	holding, release := make(chan struct{}), make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			close(holding)
			<-release
			return insert(tx, 1)
		}))
	})
	testkit.Receive(t, holding)
	wg.Go(fn)
	synctest.Wait()
	require.Equal(t, 1, db.Stats().Waiting)
	close(release)
	wg.Wait()
}

// hereIsTheCaller calls fn, so that a test can find its name in fn's stack.
//
//go:noinline
func hereIsTheCaller(fn func()) { fn(); runtime.KeepAlive(fn) }

func TestQueuedCallbackRunsOnItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, store.Options{})

		var stack string
		behindAnotherCaller(t, db, func() {
			hereIsTheCaller(func() {
				require.NoError(t, db.Update(t.Context(), func(*store.Tx) error {
					stack = string(debug.Stack())
					return nil
				}))
			})
		})

		require.Contains(t, stack, "hereIsTheCaller")
	})
}

func TestPanicReachesOnlyItsCaller(t *testing.T) {
	for name, c := range map[string]struct {
		unwind        func()
		wantRecovered any
	}{
		"panic":  {unwind: func() { panic("no tea") }, wantRecovered: "no tea"},
		"goexit": {unwind: runtime.Goexit},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := open(t, store.Options{})

				runs := 0
				var recovered any
				behindAnotherCaller(t, db, func() {
					defer func() { recovered = recover() }()
					_ = db.Update(t.Context(), func(tx *store.Tx) error {
						runs++
						require.NoError(t, insert(tx, 2))
						c.unwind()
						return nil
					})
					t.Error("Update has returned")
				})

				require.Equal(t, 1, runs)
				require.Equal(t, c.wantRecovered, recovered)
				require.Equal(t, map[int]bool{1: true}, stored(t, db))
				require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, 3) }))
			})
		})
	}
}

func TestNestedUpdateFailsWhenQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, store.Options{})
		behindAnotherCaller(t, db, func() {
			require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
				require.ErrorIs(t, db.Update(t.Context(), func(*store.Tx) error { return nil }), store.ErrNested)
				return insert(tx, 2)
			}))
		})
		require.Equal(t, map[int]bool{1: true, 2: true}, stored(t, db))
	})
}
