package store_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// disk is one whose syncs take as long as the test likes. It must be used in a
// bubble.
type disk struct {
	slow  atomic.Bool
	syncs atomic.Int64
	reply chan error // what a slow sync returns
}

func newDisk() *disk { return &disk{reply: make(chan error)} }

func (d *disk) sync() error {
	d.syncs.Add(1)
	if d.slow.Load() {
		return <-d.reply
	}
	return nil
}

// openDisk opens a store on d, and forgets the syncs it took.
func openDisk(t *testing.T, o store.Options, d *disk) *store.DB {
	o.Failpoint = failpoint.At(failpoint.StoreSync, 0, d.sync)
	db := open(t, o)
	d.syncs.Store(0)
	return db
}

// outcome is that of a goroutine.
type outcome struct {
	err  error
	over bool
}

// begin runs fn on a goroutine, and waits until it can do no more.
func begin(fn func() error) *outcome {
	var o outcome
	go func() { o.err, o.over = fn(), true }()
	synctest.Wait()
	return &o
}

// appends is a callback that stores a row and appends an event.
func appends(id int) func(*store.Tx) error {
	return func(tx *store.Tx) error {
		tx.Appended(int64(id))
		return insert(tx, id)
	}
}

// TestOnlyLazyCallersProceedDuringASync checks what can proceed while a group is synced.
func TestOnlyLazyCallersProceedDuringASync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		db := openDisk(t, store.Options{}, d)
		d.slow.Store(true)
		update := func(id int) *outcome {
			return begin(func() error { return db.Update(t.Context(), appends(id)) })
		}
		first := update(1)
		require.Equal(t, map[int]bool{1: true}, stored(t, db), "it is committed")
		second, third := update(2), update(3)
		lazy := begin(func() error { return db.UpdateLazy(t.Context(), func(tx *store.Tx) error { return insert(tx, 4) }) })
		durable := begin(func() error { return db.Durable(1) })
		settle := begin(func() error { db.Settle(); return nil })

		require.Equal(t, outcome{over: true}, *lazy)
		for _, o := range []*outcome{first, second, third, durable, settle} {
			require.False(t, o.over)
		}
		require.Equal(t, map[int]bool{1: true, 4: true}, stored(t, db), "no caller acts on data that is not synced")
		require.EqualValues(t, 1, d.syncs.Load())

		d.reply <- nil
		synctest.Wait()
		for _, o := range []*outcome{first, durable, settle} {
			require.Equal(t, outcome{over: true}, *o)
		}
		require.Equal(t, map[int]bool{1: true, 2: true, 3: true, 4: true}, stored(t, db))
		require.False(t, second.over || third.over)
		d.reply <- nil
		synctest.Wait()
		for _, o := range []*outcome{second, third} {
			require.Equal(t, outcome{over: true}, *o)
		}
		require.EqualValues(t, 2, d.syncs.Load(), "one for both")
	})
}

func TestCloseWaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		db, err := store.Open(t.Context(), store.Options{Failpoint: failpoint.At(failpoint.StoreSync, 0, d.sync), Path: filepath.Join(t.TempDir(), "outlog.db")})
		require.NoError(t, err)
		d.slow.Store(true)
		update := begin(func() error { return db.Update(t.Context(), func(*store.Tx) error { return nil }) })
		closed := begin(db.Close)
		require.False(t, update.over || closed.over)
		d.reply <- nil
		synctest.Wait()
		require.Equal(t, outcome{over: true}, *update)
		require.Equal(t, outcome{over: true}, *closed)
	})
}

// TestSyncs counts syncs: one for each group that a caller waits for, covering all
// earlier commits, and one for what came after it.
func TestSyncs(t *testing.T) {
	for _, tc := range []struct {
		synchronous                           string
		update, lazy, known, durable, covered int64
	}{{"FULL", 1, 1, 1, 2, 3}, {"NORMAL", 0, 0, 1, 2, 3}} {
		t.Run(tc.synchronous, func(t *testing.T) {
			d := newDisk()
			db := openDisk(t, store.Options{Synchronous: tc.synchronous}, d)
			require.NoError(t, db.Update(t.Context(), appends(1)))
			require.Equal(t, tc.update, d.syncs.Load())
			require.NoError(t, db.UpdateLazy(t.Context(), appends(2)))
			require.Equal(t, tc.lazy, d.syncs.Load())
			require.NoError(t, db.Durable(1))
			require.Equal(t, tc.known, d.syncs.Load())
			require.NoError(t, db.Durable(2))
			require.Equal(t, tc.durable, d.syncs.Load())
			require.NoError(t, db.UpdateLazy(t.Context(), appends(3)))
			require.NoError(t, db.Update(t.Context(), appends(4)))
			require.NoError(t, db.Durable(3))
			require.Equal(t, tc.covered, d.syncs.Load())
		})
	}
}

// TestReusedPositionIsNotDurable: what a callback has appended and undone by a savepoint of
// its own is not durable when its position comes again.
func TestReusedPositionIsNotDurable(t *testing.T) {
	d := newDisk()
	db := openDisk(t, store.Options{}, d)
	for range 2 { // the second time, all statements were prepared before
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			tx.Appended(1) // by the INSERT
			for _, q := range []string{"SAVEPOINT mine", "INSERT INTO t (id) VALUES (1)", "ROLLBACK TO mine", "RELEASE mine"} {
				if _, err := tx.ExecContext(t.Context(), q); err != nil {
					return err
				}
			}
			return nil
		}))
	}
	require.NoError(t, db.UpdateLazy(t.Context(), appends(1)))
	d.syncs.Store(0)
	require.NoError(t, db.Durable(1))
	require.EqualValues(t, 1, d.syncs.Load())
}

// TestALazyCallerInAGroup shares a transaction with a caller that waits for the disk.
func TestALazyCallerInAGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		db := openDisk(t, store.Options{}, d)
		d.slow.Store(true)
		release := make(chan struct{})
		lazy := begin(func() error {
			return db.UpdateLazy(t.Context(), func(tx *store.Tx) error { <-release; return appends(1)(tx) })
		})
		update := begin(func() error { return db.Update(t.Context(), appends(2)) })
		close(release)
		synctest.Wait()
		require.Equal(t, outcome{over: true}, *lazy)
		require.False(t, update.over)
		d.reply <- nil
		synctest.Wait()
		require.Equal(t, outcome{over: true}, *update)
		require.EqualValues(t, 2, store.KnownDurable(db))
		require.EqualValues(t, 1, db.Stats().Groups.Buckets[2]-db.Stats().Groups.Buckets[1])
		d.slow.Store(false)
	})
}

// TestFailedSyncStopsAllWrites: a disk reports a failed sync once and may then confirm
// what it has forgotten. So after that nothing is reported as durable.
func TestFailedSyncStopsAllWrites(t *testing.T) {
	path := filepath.Join(t.TempDir(), "outlog.db")
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		db, err := store.Open(t.Context(), store.Options{Failpoint: failpoint.At(failpoint.StoreSync, 0, d.sync), Path: path})
		require.NoError(t, err)
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `CREATE TABLE t (id INTEGER PRIMARY KEY, v TEXT) STRICT`)
			return err
		}))
		d.slow.Store(true)
		update := func(id int) *outcome { return begin(func() error { return db.Update(t.Context(), appends(id)) }) }
		first, waiting := update(1), update(2)
		d.reply <- syscall.EIO
		synctest.Wait()
		d.slow.Store(false)
		require.ErrorIs(t, first.err, syscall.EIO)
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Limit)
		defer cancel()
		later := map[string]error{"the caller": first.err, "who waited": waiting.err, "Update": update(3).err, "Durable": db.Durable(1), "Run": db.Run(ctx),
			"UpdateLazy": db.UpdateLazy(t.Context(), func(tx *store.Tx) error { return insert(tx, 4) })}
		for who, err := range later {
			require.ErrorIs(t, err, store.ErrNotSynced, who)
			require.True(t, store.IsUnavailable(err), who)
		}
		require.Equal(t, map[int]bool{1: true}, stored(t, db))
		require.EqualValues(t, 1, db.Stats().Failed)
		require.NoError(t, db.Close())
	})
	db := open(t, store.Options{Path: path})
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return insert(tx, 5) }))
	require.Equal(t, map[int]bool{1: true, 5: true}, stored(t, db))
}

// TestOverlappingSyncs: the system reports a failed write to one of two syncs that
// overlap. The other one must not call its commit durable, and nothing commits after it.
func TestOverlappingSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		db := openDisk(t, store.Options{}, d)
		failed := make(chan struct{})
		lazy := begin(func() error {
			return db.UpdateLazy(t.Context(), func(tx *store.Tx) error { <-failed; return insert(tx, 1) })
		})
		d.slow.Store(true)
		first, second := begin(db.Sync), begin(db.Sync)
		d.reply <- syscall.EIO
		synctest.Wait()
		d.slow.Store(false)
		close(failed)
		synctest.Wait()
		require.ErrorIs(t, first.err, store.ErrNotSynced)
		require.ErrorIs(t, second.err, store.ErrNotSynced)
		require.ErrorIs(t, lazy.err, store.ErrNotSynced)
		require.Empty(t, stored(t, db))
	})
}

// TestLostFilesAreNoticedAtOnce: no Update that waits for the disk succeeds once one of
// SQLite's files has lost its name, or the database its content.
func TestLostFilesAreNoticedAtOnce(t *testing.T) {
	for name, lose := range map[string]func(path string) error{
		"database":      os.Remove,
		"log":           func(path string) error { return os.Remove(path + "-wal") },
		"shared memory": func(path string) error { return os.Rename(path+"-shm", path+"-old") },
		"emptied":       func(path string) error { return os.Truncate(path, 0) },
		"overwritten":   restore,
		"log of another": func(path string) error {
			return errors.Join(os.Remove(path+"-wal"), os.WriteFile(path+"-wal", nil, 0o600))
		},
	} {
		t.Run(name, func(t *testing.T) {
			db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db")})
			require.NoError(t, err)
			defer db.Close()
			write := func() error {
				return db.Update(t.Context(), func(tx *store.Tx) error { return execIn(t, tx, `CREATE TABLE IF NOT EXISTS x (a)`) })
			}
			require.NoError(t, write())
			for range 100 { // or SQLite itself finds the file too short for its log
				require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { return execIn(t, tx, `INSERT INTO x VALUES (1)`) }))
			}
			require.NoError(t, lose(db.Path()))
			for range 2 {
				require.ErrorIs(t, write(), store.ErrReplaced)
			}
			_, err = db.Trouble()
			require.ErrorIs(t, err, store.ErrReplaced)
			if name == "log" { // the connections still have it, and the last to close saves what it holds
				require.NoError(t, db.Close())
				left, err := sql.Open("sqlite", db.Path())
				require.NoError(t, err)
				var n int
				require.NoError(t, left.QueryRow(`SELECT count(*) FROM x`).Scan(&n))
				require.NoError(t, left.Close())
				require.Equal(t, 100, n)
			}
			if name == "emptied" || name == "database" || name == "overwritten" { // the log has the newest commits
				before, err := os.ReadFile(db.Path() + "-wal")
				require.NoError(t, err)
				require.NoError(t, db.Close())
				after, err := os.ReadFile(db.Path() + "-wal")
				require.NoError(t, err)
				require.Equal(t, len(before), len(after))
				require.True(t, bytes.Equal(before, after))
				_, err = store.Open(t.Context(), store.Options{Path: db.Path()})
				require.ErrorIs(t, err, store.ErrReplaced, "nor is it mixed with what is there now")
			}
		})
	}
}

// TestEmptiedDatabaseThatACheckpointFills: the file has a size and a header again before
// the next look, and holes where most of its pages were.
func TestEmptiedDatabaseThatACheckpointFills(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux may this process look into the file beside SQLite")
	}
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db")})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, exec(t, db, `CREATE TABLE x (a)`))
	outside, err := sql.Open("sqlite", db.Path())
	require.NoError(t, err)
	for range 2 { // another program may move all pages
		_, err = outside.Exec(`DROP TABLE IF EXISTS moved; CREATE TABLE moved (a); INSERT INTO moved VALUES (zeroblob(100000)); VACUUM; PRAGMA wal_checkpoint(TRUNCATE)`)
		require.NoError(t, err)
		require.NoError(t, exec(t, db, `INSERT INTO x VALUES (1)`))
	}
	require.NoError(t, outside.Close())
	const large = `UPDATE x SET a = randomblob(900000) WHERE rowid = 1`
	for range 4 {
		require.NoError(t, exec(t, db, large))
	}
	require.ErrorIs(t, db.Update(t.Context(), func(tx *store.Tx) error {
		if err := os.Truncate(db.Path(), 0); err != nil {
			return err
		}
		return execIn(t, tx, large) // with this commit SQLite makes a checkpoint, after 1000 pages
	}), store.ErrReplaced)
	info, err := os.Stat(db.Path())
	require.NoError(t, err)
	require.Positive(t, info.Size())
	require.ErrorIs(t, exec(t, db, `INSERT INTO x VALUES (2)`), store.ErrReplaced)
}

// restore puts a backup over a database, as cp does it, and leaves the write-ahead log.
func restore(path string) error {
	db, err := sql.Open("sqlite", path)
	if err != nil {
		return err
	}
	_, err = db.Exec(`VACUUM INTO ?`, path+".backup")
	backup, readErr := os.ReadFile(path + ".backup")
	if err := errors.Join(err, db.Close(), readErr); err != nil {
		return err
	}
	return os.WriteFile(path, backup, 0o600)
}

// TestCallersOfDurableShareASync: also for rows of which the store did not know.
func TestCallersOfDurableShareASync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newDisk()
		db := openDisk(t, store.Options{}, d)
		require.NoError(t, db.UpdateLazy(t.Context(), func(tx *store.Tx) error { return insert(tx, 5) }))
		d.slow.Store(true)
		first, second := begin(func() error { return db.Durable(5) }), begin(func() error { return db.Durable(4) })
		require.False(t, first.over || second.over)
		d.reply <- nil
		synctest.Wait()
		require.Equal(t, outcome{over: true}, *first)
		require.Equal(t, outcome{over: true}, *second)
		require.NoError(t, db.Durable(5))
		require.EqualValues(t, 1, d.syncs.Load())
		d.slow.Store(false)
	})
}
