package store_test

import (
	"bytes"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

func TestTxRevoked(t *testing.T) {
	db := open(t, store.Options{})
	var leaked *store.Tx
	var rows *sql.Rows
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) (err error) {
		if err := errors.Join(insert(tx, 1), insert(tx, 2)); err != nil {
			return err
		}
		leaked = tx
		rows, err = tx.QueryContext(t.Context(), `SELECT id FROM t`)
		return err
	}))
	require.False(t, rows.Next(), "rows must end with the callback")
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { // while another caller's transaction is open
		require.ErrorIs(t, insert(leaked, 3), store.ErrTxDone)
		_, err := leaked.QueryContext(t.Context(), `SELECT 1`)
		require.ErrorIs(t, err, store.ErrTxDone)
		var n int
		require.Error(t, leaked.QueryRowContext(t.Context(), `SELECT 1`).Scan(&n))
		return insert(tx, 4)
	}))
	require.Equal(t, map[int]bool{1: true, 2: true, 4: true}, stored(t, db))
}

// TestRowNotScannedDoesNotOutliveCallback leaves a read open the one way that
// database/sql does not track; the store can be closed anyway.
func TestRowNotScannedDoesNotOutliveCallback(t *testing.T) {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db")})
	require.NoError(t, err)
	var leaked *store.Tx
	rows := make([]*sql.Row, 2)
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		leaked = tx
		for i := range rows {
			rows[i] = tx.QueryRowContext(t.Context(), `SELECT 1`)
		}
		return nil
	}))
	var n int
	require.ErrorIs(t, rows[0].Scan(&n), store.ErrTxDone)
	require.NoError(t, db.Close())
	require.ErrorIs(t, rows[1].Scan(&n), store.ErrTxDone)
	require.Error(t, leaked.QueryRowContext(t.Context(), `SELECT 1`).Scan(&n))
}

// TestScanIsolatesItsRowFunction: what happens in Tx.Scan's row function concerns its
// callback only, and it may use the Tx.
func TestScanIsolatesItsRowFunction(t *testing.T) {
	db := open(t, store.Options{})
	scan := func(row func(tx *store.Tx, v driver.Value) bool) error {
		return db.Update(t.Context(), func(tx *store.Tx) error {
			return tx.Scan(t.Context(), `VALUES (1), (2), (3)`, nil, func(v []driver.Value) bool { return row(tx, v[0]) })
		})
	}
	require.Panics(t, func() { _ = scan(func(*store.Tx, driver.Value) bool { panic("boom") }) })
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = scan(func(*store.Tx, driver.Value) bool { runtime.Goexit(); return true })
	}()
	testkit.Receive(t, ended)
	require.NoError(t, scan(func(tx *store.Tx, v driver.Value) bool {
		assert.NoError(t, insert(tx, int(v.(int64))))
		return v != int64(2)
	}))
	require.Equal(t, map[int]bool{1: true, 2: true}, stored(t, db))
}

func TestTransactionControlRefused(t *testing.T) {
	t.Parallel()
	for _, q := range []string{"COMMIT", "END", " /* x */ rollback", "BEGIN", "INSERT INTO t (id) VALUES (77); COMMIT", "RELEASE outlog_update",
		"ROLLBACK TO outlog_update", "SAVEPOINT OUTLOG_UPDATE", "PRAGMA synchronous = OFF", "ATTACH ':memory:' AS other"} {
		t.Run(q, func(t *testing.T) {
			db := open(t, store.Options{})
			errOwn := errors.New("own")
			err := db.Update(t.Context(), func(tx *store.Tx) error {
				require.NoError(t, insert(tx, 1))
				_, err := tx.ExecContext(t.Context(), q)
				require.Error(t, err)
				require.NoError(t, insert(tx, 2), "the transaction must be alive")
				return errOwn
			})
			require.ErrorIs(t, err, errOwn)
			require.Empty(t, stored(t, db), "nothing may have been committed")
		})
	}
}

func TestSavepointsOfCallbacksWork(t *testing.T) {
	db := open(t, store.Options{})
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		for _, q := range []string{"SAVEPOINT mine", "INSERT INTO t (id) VALUES (1)", "ROLLBACK TO mine", "RELEASE mine", "INSERT INTO t (id) VALUES (2)"} {
			if _, err := tx.ExecContext(t.Context(), q); err != nil {
				return err
			}
		}
		return nil
	}))
	require.Equal(t, map[int]bool{2: true}, stored(t, db))
}

func TestNestedUpdateIsAnError(t *testing.T) {
	t.Parallel()
	db := open(t, store.Options{})
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		var nested func(depth int) error
		nested = func(depth int) error {
			if depth > 0 {
				return nested(depth - 1)
			}
			return db.Update(t.Context(), func(*store.Tx) error { return nil })
		}
		require.ErrorIs(t, nested(0), store.ErrNested)
		require.ErrorIs(t, nested(1000), store.ErrNested)
		return insert(tx, 1)
	}))
	require.Equal(t, map[int]bool{1: true}, stored(t, db))
}

// TestQueuedUpdateIsCancellable cancels a caller that waits for a slow one.
func TestQueuedUpdateIsCancellable(t *testing.T) {
	db := open(t, store.Options{})
	holding, release := make(chan struct{}), make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { close(holding); <-release; return insert(tx, 1) }))
	})
	testkit.Receive(t, holding)
	ctx, cancel := context.WithCancel(t.Context())
	cancelled := make(chan error, 1)
	go func() { cancelled <- db.Update(ctx, func(tx *store.Tx) error { return insert(tx, 2) }) }()
	cancel()
	require.ErrorIs(t, testkit.Receive(t, cancelled), context.Canceled)
	name, _, ok := db.Holder()
	require.True(t, ok)
	require.Contains(t, name, "TestQueuedUpdateIsCancellable")
	close(release)
	join(t, &wg)
	require.Equal(t, map[int]bool{1: true}, stored(t, db))
}

func TestSlowCallbackIsNamed(t *testing.T) {
	path := filepath.Join(t.TempDir(), "outlog.db")
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		db, err := store.Open(t.Context(), store.Options{Path: path, Logger: slog.New(slog.NewTextHandler(&out, nil))})
		require.NoError(t, err)
		defer db.Close()
		require.NoError(t, db.Update(t.Context(), func(*store.Tx) error { time.Sleep(49 * time.Millisecond); return nil }))
		require.NotContains(t, out.String(), "slow Update")
		require.NoError(t, db.Update(t.Context(), func(*store.Tx) error { time.Sleep(51 * time.Millisecond); return nil }))
		require.Contains(t, out.String(), "callback=store_test.TestSlowCallbackIsNamed")
		require.Contains(t, out.String(), "held=51ms")
		require.Len(t, db.Stats().Slow, 1)
		for name, times := range db.Stats().Slow {
			require.Contains(t, name, "store_test.TestSlowCallbackIsNamed")
			require.Equal(t, int64(1), times)
		}
	})
}

func TestFailedCommitFailsTheGroup(t *testing.T) {
	fail := false
	injected := errors.New("injected")
	db := open(t, store.Options{Failpoint: func(p string) error {
		if fail && p == "store.before-commit" {
			return injected
		}
		return nil
	}})
	fail = true
	var undone *store.Tx
	require.ErrorIs(t, db.Update(t.Context(), func(tx *store.Tx) error { undone = tx; return insert(tx, 1) }), injected)
	require.True(t, undone.Undone())
	fail = false
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, 2) }))
	require.Equal(t, map[int]bool{2: true}, stored(t, db))
}

func TestCloseRefusesFurtherUpdates(t *testing.T) {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db")})
	require.NoError(t, err)
	require.NoError(t, db.Close())
	require.ErrorIs(t, db.Update(t.Context(), func(*store.Tx) error { return nil }), store.ErrClosed)
}

// TestFullDatabaseIsUnavailable fills the database to its page limit.
func TestFullDatabaseIsUnavailable(t *testing.T) {
	db := open(t, store.Options{})
	limit := func(pages string) {
		// The limit is a property of the connection, so it is set through the writer.
		require.NoError(t, store.SetMaxPages(db, pages))
	}
	limit("60")
	var err error
	n := 0
	for ; err == nil; n++ {
		err = db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `INSERT INTO t (id, v) VALUES (?, ? || hex(zeroblob(2000)))`, n, n)
			return err
		})
	}
	require.True(t, store.IsFull(err), "%v", err)
	require.True(t, store.IsUnavailable(fmt.Errorf("wrapped: %w", err)))
	require.ErrorIs(t, err, store.ErrUnavailable, "the store's own")
	require.Len(t, stored(t, db), n-1, "reads work, and what was acknowledged is there")
	limit("1000000")
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, 1_000_000) }))
}

// TestOtherProgramCanWriteUnderLoad saturates the writer and inserts through another
// connection, as another program would, with a short busy timeout.
func TestOtherProgramCanWriteUnderLoad(t *testing.T) {
	db := open(t, store.Options{Synchronous: "NORMAL"})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer join(t, &wg)
	defer cancel()
	var next sync.Mutex
	id := 0
	for range 8 {
		wg.Go(func() {
			for ctx.Err() == nil {
				next.Lock()
				id++
				k := id
				next.Unlock()
				_ = db.Update(ctx, func(tx *store.Tx) error { return insert(tx, k) })
			}
		})
	}
	wg.Go(func() { _ = db.Run(ctx) })
	outside, err := store.OpenOutsider(db.Path(), 5*time.Second)
	require.NoError(t, err)
	defer outside.Close()
	for i := range 10 {
		_, err := outside.ExecContext(t.Context(), `INSERT INTO t (id) VALUES (?)`, -1-i)
		require.NoError(t, err, "insert %d", i)
	}
}

// TestSaturatedWriterPauses lets one transaction follow the other, from one caller and from a queue.
// The outsider looks at moments at which one is open, unless the writer has paused.
func TestSaturatedWriterPauses(t *testing.T) {
	for _, callers := range []int{1, 8} {
		synctest.Test(t, func(t *testing.T) {
			db := open(t, store.Options{})
			outside, err := store.OpenOutsider(db.Path(), time.Millisecond)
			require.NoError(t, err)
			defer outside.Close()
			end := time.Now().Add(4 * saturated)
			var wg sync.WaitGroup
			for range callers {
				wg.Go(func() {
					for time.Now().Before(end) {
						assert.NoError(t, db.UpdateLazy(t.Context(), func(*store.Tx) error { time.Sleep(4 * time.Millisecond); return nil }))
					}
				})
			}
			time.Sleep(50 * time.Microsecond)
			gotIn := 0
			for id := 0; time.Now().Before(end.Add(-saturated)); id++ {
				if _, err := outside.ExecContext(t.Context(), `INSERT INTO t (id) VALUES (?)`, id); err == nil {
					gotIn++
				}
				time.Sleep(100 * time.Microsecond)
			}
			wg.Wait()
			require.GreaterOrEqual(t, gotIn, 2, "once in each 100 ms, with %d callers", callers)
		})
	}
}

// TestOpenSQLIsNotStarved: next to a writer that never pauses, a write through OpenSQL usually waits for the
// current transaction only. It counts transactions, because a busy machine stretches times.
func TestOpenSQLIsNotStarved(t *testing.T) {
	db := open(t, store.Options{Synchronous: "NORMAL"})
	pool := db.OpenSQL()
	defer pool.Close()
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop()
	var begun atomic.Int64
	holding := make(chan struct{})
	wg.Go(func() {
		for ctx.Err() == nil {
			_ = db.UpdateLazy(ctx, func(*store.Tx) error {
				begun.Add(1)
				select {
				case holding <- struct{}{}:
				default:
				}
				time.Sleep(10 * time.Millisecond)
				return nil
			})
		}
	})
	for name, write := range map[string]func() error{
		"statement": func() error {
			_, err := pool.Exec(`INSERT INTO t DEFAULT VALUES`)
			return err
		},
		"query": func() error { return pool.QueryRow(`INSERT INTO t DEFAULT VALUES RETURNING id`).Scan(new(int)) },
		"transaction": func() error {
			tx, err := pool.Begin()
			if err != nil {
				return err
			}
			return tx.Commit()
		},
	} {
		var overtaken []int64
		for range 11 {
			testkit.Receive(t, holding)
			before := begun.Load()
			require.NoError(t, write())
			overtaken = append(overtaken, begun.Load()-before)
		}
		slices.Sort(overtaken)
		require.LessOrEqual(t, overtaken[5], int64(2), "%s: %v", name, overtaken)
	}
}

// TestIdleTimeCountsAsFairnessPause: a writer that leaves the file unlocked a tenth of the time owes others nothing.
func TestIdleTimeCountsAsFairnessPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, store.Options{})
		const rounds, hold, pause = 20, 20 * time.Millisecond, 5 * time.Millisecond
		began := time.Now()
		for range rounds {
			var wg sync.WaitGroup
			for range 2 {
				wg.Go(func() {
					assert.NoError(t, db.UpdateLazy(t.Context(), func(*store.Tx) error { time.Sleep(hold); return nil }))
				})
			}
			wg.Wait()
			time.Sleep(pause)
		}
		require.Equal(t, rounds*(2*hold+pause), time.Since(began))
	})
}

// saturated is how long the writer works without a pause.
const saturated = 100 * time.Millisecond

// TestReturningCallersShareASync: the first of many callers is not synced alone
// while the others are on their way.
func TestReturningCallersShareASync(t *testing.T) {
	synctest.Test(t, testReturningCallersShareASync) // In real time, a busy machine ends groups early.
}

func testReturningCallersShareASync(t *testing.T) {
	const callers, rounds = 8, 20
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that no caller is running on another core
	db := open(t, store.Options{Synchronous: "FULL"})
	limit := testkit.Limited(t)
	round := func(r int) {
		var others sync.WaitGroup
		defer join(t, &others)
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			for c := 1; c < callers; c++ {
				others.Go(func() {
					assert.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, r*callers+c) }))
				})
			}
			for r == 0 && db.Stats().Waiting < callers-1 && limit.Err() == nil { // the first group is whole, and what the next are measured by
				runtime.Gosched()
			}
			return insert(tx, r*callers)
		}))
	}
	round(0)
	before := db.Stats().Groups.Count
	for r := range rounds {
		round(r + 1)
	}
	require.Less(t, int(db.Stats().Groups.Count-before), rounds*3/2)
	require.Len(t, stored(t, db), (rounds+1)*callers)
}
