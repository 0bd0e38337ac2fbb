package store_test

import (
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// inCompany calls fn while another caller has the writer, and lets that go on when
// fn's Update is queued.
func inCompany(t *testing.T, db *store.DB, fn func()) {
	holding, release := make(chan struct{}), make(chan struct{})
	begun := sync.OnceFunc(func() { close(holding) }) // it may run again
	var wg sync.WaitGroup
	wg.Go(func() {
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { begun(); <-release; return insert(tx, 1) }))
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

// TestPanicOnWorkerRepeatsOnTheCaller: the callbacks of queued callers run on
// one goroutine. A panic there is not lost and ends no other caller: the callback
// runs again where it was called from, with that stack.
func TestPanicOnWorkerRepeatsOnTheCaller(t *testing.T) {
	for name, unwind := range map[string]func(){"panic": func() { panic("no tea") }, "goexit": runtime.Goexit} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := open(t, store.Options{})
				var stacks []string
				var recovered any
				inCompany(t, db, func() {
					defer func() { recovered = recover() }()
					hereIsTheCaller(func() {
						_ = db.Update(t.Context(), func(tx *store.Tx) error {
							stacks = append(stacks, string(debug.Stack()))
							require.NoError(t, insert(tx, 2))
							unwind()
							return nil
						})
					})
					t.Error("it went on")
				})
				require.Len(t, stacks, 2)
				require.False(t, strings.Contains(stacks[0], "hereIsTheCaller"), "not at the caller at first")
				require.True(t, strings.Contains(stacks[1], "hereIsTheCaller"))
				if name == "panic" {
					require.Equal(t, "no tea", recovered)
				}
				require.Equal(t, map[int]bool{1: true}, stored(t, db))
				require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, 3) }))
			})
		})
	}
}

// TestNestedUpdateFailsWhenQueued: a nested Update returns an error instead of deadlocking,
// even if the callback is not on its caller's goroutine.
func TestNestedUpdateFailsWhenQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, store.Options{})
		inCompany(t, db, func() {
			require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
				require.ErrorIs(t, db.Update(t.Context(), func(*store.Tx) error { return nil }), store.ErrNested)
				return insert(tx, 2)
			}))
		})
		require.Equal(t, map[int]bool{1: true, 2: true}, stored(t, db))
	})
}
