package store_test

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// exec runs queries in an Update, until one fails.
func exec(t testing.TB, db *store.DB, queries ...string) error {
	return db.Update(t.Context(), func(tx *store.Tx) error { return execIn(t, tx, queries...) })
}

func execIn(t testing.TB, tx *store.Tx, queries ...string) error {
	for _, q := range queries {
		if _, err := tx.ExecContext(t.Context(), q); err != nil {
			return fmt.Errorf("%s: %w", q, err)
		}
	}
	return nil
}

// TestCallbackLeavesNothingToTheNext runs callbacks in one transaction. Each leaves
// something on the connection that would undo or hide what the next one writes.
func TestCallbackLeavesNothingToTheNext(t *testing.T) {
	t.Parallel()
	for name, left := range map[string][]string{
		"savepoint":             {`SAVEPOINT sp`},
		"savepoint of a script": {`/* */ SELECT 1; savepoint "sp"; SAVEPOINT other`},
		"savepoint in use":      {`SAVEPOINT a`, `SAVEPOINT sp`, `ROLLBACK TO a`, `SAVEPOINT sp`, `RELEASE sp`, `SAVEPOINT sp`},
		"temporary table":       {`CREATE TEMP TABLE t (id INTEGER PRIMARY KEY, v)`},
		"table of schema temp":  {`CREATE TABLE "temp".t (id INTEGER PRIMARY KEY AUTOINCREMENT, v)`, `INSERT INTO t (v) VALUES (1)`},
		"tables that refer":     {`CREATE TEMP TABLE a (id INTEGER PRIMARY KEY)`, `CREATE TEMP TABLE t (id INTEGER PRIMARY KEY, v REFERENCES a)`, `INSERT INTO a VALUES (5)`, `INSERT INTO t VALUES (1, 5)`},
		"temporary view":        {`CREATE TEMPORARY VIEW t AS SELECT 1 AS id, 'x' AS v`},
		"temporary trigger":     {`CREATE TEMP TRIGGER "a ""b" AFTER INSERT ON main.t BEGIN DELETE FROM t; END`},
		"virtual table":         {`CREATE VIRTUAL TABLE temp.t USING fts5(id, v)`, `INSERT INTO t VALUES (1, 'x')`},
	} {
		t.Run(name, func(t *testing.T) {
			db := open(t, store.Options{})
			require.NoError(t, exec(t, db, `CREATE TABLE numbered (id INTEGER PRIMARY KEY AUTOINCREMENT)`, `INSERT INTO numbered VALUES (41)`))
			var undone []error
			together(t, db,
				func(tx *store.Tx) error { return insert(tx, 1) },
				func(tx *store.Tx) error { return execIn(t, tx, left...) },
				func(tx *store.Tx) error { return insert(tx, 2) },
				func(tx *store.Tx) error {
					err := insert(tx, 3)
					undone = append(undone, execIn(t, tx, `ROLLBACK TO sp`)) // as a deferred one does
					return err
				},
				func(tx *store.Tx) error {
					var seq int
					err := tx.QueryRowContext(t.Context(), `SELECT seq FROM sqlite_sequence WHERE name = 'numbered'`).Scan(&seq)
					require.Equal(t, 41, seq)
					return err
				},
				func(tx *store.Tx) error { return execIn(t, tx, left...) }, // and once more
			)
			for _, err := range undone {
				require.ErrorContains(t, err, "no such savepoint")
			}
			require.Equal(t, map[int]bool{1: true, 2: true, 3: true}, stored(t, db))
		})
	}
}

// TestClean: a callback that calls functions which do not know of each other ends what
// each has left.
func TestClean(t *testing.T) {
	db := open(t, store.Options{})
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		for id := range 3 {
			require.NoError(t, execIn(t, tx, `CREATE TEMP TABLE work (a)`, `SAVEPOINT sp`))
			require.NoError(t, insert(tx, id))
			_, err := tx.QueryContext(t.Context(), `SELECT * FROM work, t`)
			require.NoError(t, err)
			require.NoError(t, tx.Clean())
			require.Error(t, execIn(t, tx, `ROLLBACK TO sp`))
		}
		return nil
	}))
	require.Len(t, stored(t, db), 3)
}

// TestStatementCacheIsBounded: query builders write texts of ever new lengths. Their
// prepared statements do not stay in memory.
func TestStatementCacheIsBounded(t *testing.T) {
	testkit.OnlyWhole(t)
	db := open(t, store.Options{})
	taken := func() int64 {
		f, ok := platform.FootprintOf(os.Getpid())
		if !ok {
			t.Skip("this system does not say what a process takes")
		}
		return f.RSS >> 20
	}
	before := taken()
	for n := range 400 {
		require.NoError(t, exec(t, db, `SELECT 1 WHERE `+strings.Repeat(fmt.Sprintf("%d = random() OR ", n), 600)+`0`))
	}
	require.Less(t, taken()-before, int64(40), "MiB kept")
}

// together runs callbacks in one transaction, in their order: they wait while another
// callback holds the writer.
func together(t testing.TB, db *store.DB, callbacks ...func(*store.Tx) error) {
	holding, release := make(chan struct{}), make(chan struct{})
	errs := make([]error, len(callbacks))
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = db.Update(t.Context(), func(tx *store.Tx) error { close(holding); <-release; return nil })
	})
	testkit.Receive(t, holding)
	for i, fn := range callbacks {
		wg.Go(func() { errs[i] = db.Update(t.Context(), fn) })
		require.Eventually(t, func() bool { return db.Stats().Waiting == i+1 }, time.Minute, 100*time.Microsecond)
	}
	close(release)
	join(t, &wg)
	for i, err := range errs {
		require.NoError(t, err, "callback %d", i)
	}
}

// TestHarmlessPragmas: a callback may read with a pragma that takes an argument, and
// change what is part of the file; a rollback undoes that.
func TestHarmlessPragmas(t *testing.T) {
	db := open(t, store.Options{})
	for _, q := range []string{"table_info(t)", "foreign_key_list(t)", "foreign_key_check(t)", "quick_check(1)", "user_version = 7"} {
		require.NoError(t, exec(t, db, "PRAGMA "+q), q)
	}
	require.Error(t, exec(t, db, "PRAGMA user_version = 8", "no SQL"))
	var version int
	require.NoError(t, db.Reader().QueryRow("PRAGMA user_version").Scan(&version))
	require.Equal(t, 7, version)
	for _, q := range []string{"foreign_keys = 0", "synchronous = 0", "main.cache_size = 1", "defer_foreign_keys = 1", "writable_schema = 1"} {
		require.ErrorIs(t, exec(t, db, "PRAGMA "+q), store.ErrControl, q)
	}
}
