package store_test

import (
	"context"
	"database/sql"
	"iter"
	"runtime/pprof"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// countInGoroutine counts the rows of t on a new goroutine.
func countInGoroutine(ctx context.Context, t *testing.T, q store.Querier) (count int) {
	var reader sync.WaitGroup
	reader.Go(func() { assert.NoError(t, q.QueryRowContext(ctx, countRows).Scan(&count)) })
	reader.Wait()
	return count
}

func TestCallbacksGoroutinesSeeItsWrites(t *testing.T) {
	withEachPool(t, func(t *testing.T, db *store.DB, pool *sql.DB) {
		afterInsert(t, db, func(tx *store.Tx) {
			require.Equal(t, 2, countInGoroutine(t.Context(), t, pool))

			next, stop := iter.Pull(func(yield func(int) bool) { yield(queryValue[int](t, pool, countRows)) })
			defer stop()
			count, _ := next()
			require.Equal(t, 2, count, "a pulled iterator")

			ctx, cancel := db.Engine().HandlerContext(t.Context(), tx)
			defer cancel()
			detached := context.WithoutCancel(ctx)
			require.Zero(t, countInGoroutine(detached, t, pool), "a goroutine with a detached context")
			require.NoError(t, pool.QueryRowContext(detached, countRows).Scan(&count))
			require.Equal(t, 2, count, "the handler itself with a detached context")

			pprof.Do(ctx, pprof.Labels("span", "7"), func(ctx context.Context) {
				require.Equal(t, 2, countInGoroutine(ctx, t, pool), "a handler that sets profiler labels")
			})
		})
	})
}

func TestGoroutineThatOutlivesItsCallbackSeesOnlyCommits(t *testing.T) {
	db := openWithTable(t, store.Options{})
	hasInserted, counts := make(chan struct{}), make(chan int)
	require.NoError(t, db.Update(t.Context(), func(*store.Tx) error {
		go func() {
			<-hasInserted
			counts <- queryValue[int](t, db.Reader(), countRows)
		}()
		return nil
	}))

	afterInsert(t, db, func(*store.Tx) {
		close(hasInserted)
		require.Zero(t, testkit.Receive(t, counts))
	})
}

func TestReadsThatRaceWithTheCallbacksEndSucceed(t *testing.T) {
	db := openWithTable(t, store.Options{Synchronous: "NORMAL"})
	var readers sync.WaitGroup
	defer readers.Wait()

	for range 200 {
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			readers.Go(func() {
				for range 3 {
					assert.NoError(t, db.Engine().CallerReader(t.Context()).QueryRowContext(t.Context(), countRows).Scan(new(int)))
				}
			})
			_, err := tx.ExecContext(t.Context(), `DELETE FROM t`)
			return err
		}))
	}
}

func TestWriteOnAHandlersGoroutine(t *testing.T) {
	keep := func(ctx context.Context) context.Context { return ctx }

	for _, tc := range []struct {
		name        string
		handlerTime time.Duration
		derive      func(context.Context) context.Context
		want        error
	}{
		{name: "is refused while the handler keeps running", handlerTime: 2 * time.Second, derive: keep, want: store.ErrNested},
		{name: "waits with a detached context", handlerTime: 2 * time.Second, derive: context.WithoutCancel},
		{name: "waits for a quick handler", handlerTime: 900 * time.Millisecond, derive: keep},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := openWithTable(t, store.Options{})
				results := make(chan error, 1)

				afterInsert(t, db, func(tx *store.Tx) {
					ctx, cancel := db.Engine().HandlerContext(t.Context(), tx)
					t.Cleanup(cancel)
					go func() { results <- db.Update(tc.derive(ctx), func(*store.Tx) error { return nil }) }()
					time.Sleep(tc.handlerTime)
				})

				require.ErrorIs(t, <-results, tc.want)
			})
		})
	}
}
