package store_test

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

// TestOpenSQL: the pool has the settings of the store, and its commits wake
// subscribers.
func TestOpenSQL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := open(t, store.Options{})
		pool := db.OpenSQL()
		defer pool.Close()
		for name, want := range map[string]string{"synchronous": "2", "journal_mode": "wal", "foreign_keys": "1", "busy_timeout": "5000"} {
			var got string
			require.NoError(t, pool.QueryRow("PRAGMA "+name).Scan(&got))
			require.Equal(t, want, got, name)
		}
		wake, stop := db.Subscribe()
		defer stop()
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- db.Run(ctx) }()
		<-wake // its first look
		tx, err := pool.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = tx.Exec(`INSERT INTO t (id) VALUES (1)`)
		require.NoError(t, err)
		require.NoError(t, tx.Commit())
		<-wake // a bubble without anything left to happen ends the test
		require.Equal(t, map[int]bool{1: true}, stored(t, db))
		cancel()
		require.NoError(t, <-done)
	})
}

// TestOpenSQLTakesTheLockAtOnce: a transaction that reads and then writes finds no
// other connection's commit in between, which SQLite would refuse without waiting.
func TestOpenSQLTakesTheLockAtOnce(t *testing.T) {
	db := open(t, store.Options{})
	pool := db.OpenSQL()
	defer pool.Close()
	tx, err := pool.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer tx.Rollback()
	var n int
	require.NoError(t, tx.QueryRow(`SELECT count(*) FROM t`).Scan(&n))
	other, err := store.OpenOutsider(db.Path(), 1e6)
	require.NoError(t, err)
	defer other.Close()
	_, err = other.Exec(`INSERT INTO t (id) VALUES (2)`)
	require.True(t, store.IsUnavailable(err), "%v", err)
	_, err = tx.Exec(`INSERT INTO t (id) VALUES (1)`)
	require.NoError(t, err)
	require.NoError(t, tx.Commit())
}

// TestOpenSQLAfterAnAbortedTransaction: statements that follow SQLite's own rollback
// are not autocommitted, and the commit returns an error. The next transaction
// works.
func TestOpenSQLAfterAnAbortedTransaction(t *testing.T) {
	db := open(t, store.Options{})
	pool := db.OpenSQL()
	pool.SetMaxOpenConns(1)
	defer pool.Close()
	for _, end := range []func(*sql.Tx) error{(*sql.Tx).Commit, func(tx *sql.Tx) error { _ = tx.Rollback(); return store.ErrTxAborted }} {
		tx, err := pool.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		_, err = tx.Exec(`INSERT INTO t (id) VALUES (1)`)
		require.NoError(t, err)
		prepared, err := tx.Prepare(`INSERT INTO t (id) VALUES (?) RETURNING id`)
		require.NoError(t, err)
		_, err = prepared.Exec(2)
		require.NoError(t, err)
		_, err = tx.Exec(`INSERT OR ROLLBACK INTO t (id) VALUES (1)`)
		require.Error(t, err)
		_, err = tx.Exec(`INSERT INTO t (id) VALUES (2)`)
		require.ErrorIs(t, err, store.ErrTxAborted)
		_, err = prepared.Exec(2)
		require.ErrorIs(t, err, store.ErrTxAborted)
		var id int
		require.ErrorIs(t, prepared.QueryRow(2).Scan(&id), store.ErrTxAborted)
		require.ErrorIs(t, end(tx), store.ErrTxAborted)
		require.Empty(t, stored(t, db))
	}
	_, err := pool.Exec(`INSERT INTO t (id) VALUES (3)`)
	require.NoError(t, err)
	require.Equal(t, map[int]bool{3: true}, stored(t, db))
}

// TestOpenSQLWithBeginAsText: a transaction may begin and end by SQL text. What follows
// in one that SQLite has rolled back is refused, until its end; then all works again.
func TestOpenSQLWithBeginAsText(t *testing.T) {
	db := open(t, store.Options{})
	pool := db.OpenSQL()
	defer pool.Close()
	c, err := pool.Conn(t.Context())
	require.NoError(t, err)
	defer c.Close()
	do := func(query string) error { _, err := c.ExecContext(t.Context(), query); return err }
	for id, end := range []string{"ROLLBACK", "commit;", " END TRANSACTION"} {
		require.NoError(t, do("BEGIN IMMEDIATE; INSERT INTO t (id) VALUES (100)"))
		require.Error(t, do("INSERT OR ROLLBACK INTO t (id) VALUES (100)"))
		require.ErrorIs(t, do("INSERT INTO t (id) VALUES (101)"), store.ErrTxAborted)
		require.ErrorIs(t, do(end), store.ErrTxAborted)
		require.NoError(t, do(fmt.Sprintf("BEGIN; INSERT INTO t (id) VALUES (%d); COMMIT", id)))
		require.Error(t, do("INSERT INTO t (id) VALUES (0)"), "outside of a transaction, where nothing dies")
		require.NoError(t, do("begin immediate"))
		require.NoError(t, do("ROLLBACK"))
	}
	require.Equal(t, map[int]bool{0: true, 1: true, 2: true}, stored(t, db))
}

// TestWriteThroughAnotherConnectionInACallback: it would wait for the callback, and so
// for itself. It is refused at once, and a read is not.
func TestWriteThroughAnotherConnectionInACallback(t *testing.T) {
	db := open(t, store.Options{BusyTimeout: time.Minute})
	second, err := store.Open(t.Context(), store.Options{Path: db.Path(), BusyTimeout: time.Millisecond})
	require.NoError(t, err)
	defer second.Close()
	pool := db.OpenSQL()
	defer pool.Close()
	for name, write := range map[string]func() error{
		"exec":           func() error { _, err := pool.Exec(`INSERT INTO t (id) VALUES (1)`); return err },
		"query":          func() error { return pool.QueryRow(`INSERT INTO t (id) VALUES (1) RETURNING id`).Scan(new(int)) },
		"begin":          func() error { _, err := pool.Begin(); return err },
		"update":         func() error { return db.Update(t.Context(), func(*store.Tx) error { return nil }) },
		"another handle": func() error { return second.Update(t.Context(), func(*store.Tx) error { return nil }) },
	} {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, db.Update(t.Context(), func(*store.Tx) error {
				require.NoError(t, pool.QueryRow(`SELECT count(*) FROM t`).Scan(new(int)))
				require.ErrorIs(t, write(), store.ErrNested)
				there := make(chan error)
				go store.Inside(func() { there <- write() })
				require.ErrorIs(t, testkit.Receive(t, there), store.ErrNested)
				return nil
			}))
		})
	}
}

// TestOpenSQLIsNotMisledByText: comments, strings and scripts hide neither the beginning of a
// transaction nor its end, and the END of a trigger does not end it.
func TestOpenSQLIsNotMisledByText(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ begin, inside, end string }{
		"comment before BEGIN":    {"-- name: Begin :exec\nBEGIN", "SELECT 1", "ROLLBACK"},
		"comment before ROLLBACK": {"BEGIN", "SELECT 1", "/* one */ /* two\n */ ROLLBACK"},
		"semicolons in comments":  {"/* one; two */ BEGIN -- ; end", "SELECT 1 /* ; commit */", "ROLLBACK -- now; at once"},
		"words in a string":       {"BEGIN", "UPDATE t SET id = id WHERE 'a; end' = ''", "ROLLBACK /* to the start */"},
		"BEGIN in a script":       {"DELETE FROM t; BEGIN", "COMMIT; BEGIN", "ROLLBACK;"},
		"ROLLBACK in a script":    {"BEGIN; ROLLBACK; BEGIN", "SELECT 1", "ROLLBACK"},
		"savepoint":               {"BEGIN", "SAVEPOINT s; ROLLBACK\nTO s", "END"},
		"trigger":                 {"BEGIN", "CREATE TRIGGER nothing_more AFTER DELETE ON t BEGIN SELECT 1; END", "ROLLBACK"},
	} {
		t.Run(name, func(t *testing.T) {
			db := open(t, store.Options{})
			pool := db.OpenSQL()
			defer pool.Close()
			conn, err := pool.Conn(t.Context())
			require.NoError(t, err)
			defer conn.Close()
			do := func(query string) error { _, err := conn.ExecContext(t.Context(), query); return err }
			require.NoError(t, do(c.begin))
			require.NoError(t, do(c.inside))
			require.Error(t, do("INSERT OR ROLLBACK INTO t (id) VALUES (1), (1)"))
			require.ErrorIs(t, do("INSERT INTO t (id) VALUES (2)"), store.ErrTxAborted)
			require.ErrorIs(t, do(c.end), store.ErrTxAborted)
			require.NoError(t, do("INSERT INTO t (id) VALUES (3)"))
			require.Equal(t, map[int]bool{3: true}, stored(t, db))
		})
	}
}

// TestOpenSQLAfterAFailedScript: a script that fails midway may leave a transaction open, leave
// none, or lose the one that it has begun. The connection knows which.
func TestOpenSQLAfterAFailedScript(t *testing.T) {
	const (
		fails     = "INSERT INTO t (id) VALUES (1), (1)"
		rollsBack = "INSERT OR ROLLBACK INTO t (id) VALUES (1), (1)"
	)
	for name, c := range map[string]struct {
		statements []string // each but a lone BEGIN fails
		lost       bool     // the caller believes in a transaction that is gone
	}{
		"fails after its BEGIN":         {[]string{"BEGIN; " + fails, rollsBack}, true},
		"fails before its COMMIT":       {[]string{"BEGIN; " + fails + "; COMMIT", rollsBack}, true},
		"fails after a second BEGIN":    {[]string{"BEGIN", "ROLLBACK; BEGIN; " + fails, rollsBack}, true},
		"BEGIN inside a transaction":    {[]string{"BEGIN", "BEGIN IMMEDIATE", rollsBack}, true},
		"loses what it has begun":       {[]string{"BEGIN; " + rollsBack}, true},
		"fails before its BEGIN":        {[]string{"SELECT missing; BEGIN", rollsBack}, false},
		"fails after its COMMIT":        {[]string{"BEGIN", "COMMIT; SELECT missing", rollsBack}, false},
		"loses what it would have kept": {[]string{"BEGIN; " + rollsBack + "; COMMIT"}, false},
	} {
		for _, by := range []string{"Exec", "Query"} {
			t.Run(name+"/"+by, func(t *testing.T) {
				db := open(t, store.Options{})
				pool := db.OpenSQL()
				defer pool.Close()
				pool.SetMaxOpenConns(1)
				do := func(query string) error {
					if by == "Exec" {
						_, err := pool.Exec(query)
						return err
					}
					rows, err := pool.Query(query)
					if err != nil {
						return err
					}
					return rows.Close()
				}
				for _, s := range c.statements {
					require.Equal(t, s == "BEGIN", do(s) == nil, s)
				}
				if c.lost {
					require.ErrorIs(t, do("INSERT INTO t (id) VALUES (2)"), store.ErrTxAborted)
					require.ErrorIs(t, do("ROLLBACK"), store.ErrTxAborted)
				}
				require.NoError(t, do("INSERT INTO t (id) VALUES (3)"))
				require.Equal(t, map[int]bool{3: true}, stored(t, db))
			})
		}
	}
}

// TestSQLiteTimes: with the option, SQLite reads the times that any connection binds. Go reads them with
// and without it.
func TestSQLiteTimes(t *testing.T) {
	at := time.Date(2026, 3, 1, 12, 0, 0, 5, time.UTC)
	for option, readable := range map[bool]int{false: 0, true: 2} {
		db := open(t, store.Options{SQLiteTimes: option})
		pool := db.OpenSQL()
		defer pool.Close()
		_, err := pool.Exec(`CREATE TABLE times (at DATETIME); INSERT INTO times VALUES (?)`, at)
		require.NoError(t, err)
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `INSERT INTO times VALUES (?)`, at)
			return err
		}))
		var equal, dates int
		var back time.Time
		require.NoError(t, db.Reader().QueryRow(`SELECT count(*), count(date(at)), at FROM times WHERE at = ?`, at).Scan(&equal, &dates, &back))
		require.Equal(t, 2, equal)
		require.Equal(t, readable, dates)
		require.True(t, at.Equal(back))
	}
}

// TestPoolRefusesAMovedFile: its commits would be lost, as those of Update would.
func TestPoolRefusesAMovedFile(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("an open file cannot be moved")
	}
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "app.db")})
	require.NoError(t, err)
	defer db.Close()
	pool := db.OpenSQL()
	defer pool.Close()
	tx, err := pool.Begin()
	require.NoError(t, err)
	_, err = tx.Exec(`CREATE TABLE orders (id)`)
	require.NoError(t, err)

	require.NoError(t, os.Rename(db.Path(), db.Path()+".moved"))
	require.ErrorIs(t, tx.Commit(), store.ErrReplaced)
	_, err = pool.Exec(`CREATE TABLE orders (id)`)
	require.ErrorIs(t, err, store.ErrReplaced)
}

// DB.Run is not running here, so no poll can cause the wake-up.
func TestEveryKindOfPoolCommitWakesSubscribers(t *testing.T) {
	db := open(t, store.Options{})
	pool := db.OpenSQL()
	defer pool.Close()
	conn, err := pool.Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()

	wakeups, unsubscribe := db.Subscribe()
	defer unsubscribe()
	requireWakeup := func(after string) {
		require.Len(t, wakeups, 1, after)
		<-wakeups
	}
	execute := func(statement string) {
		_, err := conn.ExecContext(t.Context(), statement)
		require.NoError(t, err)
	}

	tx, err := pool.Begin()
	require.NoError(t, err)
	_, err = tx.Exec(`INSERT INTO t (id) VALUES (1)`)
	require.NoError(t, err)
	require.Empty(t, wakeups)
	require.NoError(t, tx.Commit())
	requireWakeup("Commit")

	execute(`INSERT INTO t (id) VALUES (2)`)
	requireWakeup("a single statement")

	require.NoError(t, pool.QueryRow(`INSERT INTO t (id) VALUES (3) RETURNING id`).Scan(new(int)))
	requireWakeup("RETURNING")

	execute(`BEGIN IMMEDIATE`)
	execute(`INSERT INTO t (id) VALUES (4)`)
	require.Empty(t, wakeups)
	execute(`COMMIT`)
	requireWakeup("COMMIT as a statement")

	require.NoError(t, pool.QueryRow(`SELECT count(*) FROM t`).Scan(new(int)))
	require.Empty(t, wakeups, "a read")
}

func TestLoopOfPoolTransactionsLetsUpdateThrough(t *testing.T) {
	db := open(t, store.Options{Synchronous: "NORMAL"})
	pool := db.OpenSQL()
	defer pool.Close()

	updated := make(chan error, 1)
	for i := 0; len(updated) == 0; i++ {
		tx, err := pool.Begin()
		require.NoError(t, err)
		if i == 0 {
			go func() { updated <- exec(t, db, `INSERT INTO t (id) VALUES (1)`) }()
		}
		time.Sleep(50 * time.Millisecond)
		require.NoError(t, tx.Commit())
	}
	require.NoError(t, <-updated)
}
