package store_test

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

func walBytes(t *testing.T, db *store.DB) int64 {
	t.Helper()
	n, err := db.WALBytes()
	require.NoError(t, err)
	return n
}

// watched runs the database's watch until the test ends.
func watched(t *testing.T, o store.Options) *store.DB {
	o.Path = t.TempDir() + "/outlog.db"
	db, err := store.Open(t.Context(), o)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- db.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		require.NoError(t, testkit.Receive(t, done))
		require.NoError(t, db.Close())
	})
	return db
}

// write makes the write-ahead log longer.
func write(t *testing.T, db *store.DB) {
	t.Helper()
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), `CREATE TABLE IF NOT EXISTS x (b BLOB)`)
		if err == nil {
			_, err = tx.ExecContext(t.Context(), `INSERT INTO x VALUES (zeroblob(100000))`)
		}
		return err
	}))
}

// TestIdleDatabaseTruncatesItsWAL: the write-ahead log is emptied once, after a while
// without writes, and not while a reader uses it. Subscribers are not woken.
func TestIdleDatabaseTruncatesItsWAL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := watched(t, store.Options{})
		write(t, db)
		time.Sleep(4 * time.Second)
		require.Positive(t, walBytes(t, db))

		reading, err := db.Reader().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		var n int
		require.NoError(t, reading.QueryRow(`SELECT count(*) FROM x`).Scan(&n))
		write(t, db)
		time.Sleep(20 * time.Second)
		require.Positive(t, walBytes(t, db), "the reader would lose its snapshot")
		require.NoError(t, reading.Rollback())
		wake, stop := db.Subscribe()
		defer stop()
		time.Sleep(6 * time.Second)
		require.Zero(t, walBytes(t, db))
		select {
		case <-wake:
			require.FailNow(t, "an emptied log is no commit")
		default:
		}
		write(t, db)
		time.Sleep(11 * time.Second) // in a bubble it is seen up to 5 s later
		require.Zero(t, walBytes(t, db), "after the next burst too")
	})
}

// TestOwnLogTruncatesItsWALRarely, unless it is large, or may hold data that the service or a command has erased.
func TestOwnLogTruncatesItsWALRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var options store.Options
		private.Set(&options, &private.OwnLog{PageBytes: 1024})
		db := watched(t, options)
		pages, err := store.WriterPragma(db, "wal_autocheckpoint")
		require.NoError(t, err)
		require.Equal(t, "4000", pages)
		time.Sleep(11 * time.Second)
		write(t, db)
		time.Sleep(9 * time.Minute)
		require.Positive(t, walBytes(t, db))
		time.Sleep(2 * time.Minute)
		require.Zero(t, walBytes(t, db))

		write(t, db)
		private.Of(db).NotifyErased()
		time.Sleep(11 * time.Second)
		require.Zero(t, walBytes(t, db))

		command, err := store.Open(t.Context(), store.Options{Path: db.Path(), NoMigrate: true})
		require.NoError(t, err)
		write(t, command)
		require.NoError(t, command.Close())
		write(t, db)
		time.Sleep(11 * time.Second)
		require.Zero(t, walBytes(t, db))

		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `CREATE TABLE large AS SELECT zeroblob(9000000)`)
			return err
		}))
		time.Sleep(11 * time.Second)
		require.Zero(t, walBytes(t, db))
	})
}

func TestIdleWriterFreesItsCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := watched(t, store.Options{})
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `CREATE TABLE large AS SELECT randomblob(2000000)`)
			return err
		}))
		busy, err := store.WriterCache(db)
		require.NoError(t, err)
		time.Sleep(11 * time.Second)
		idle, err := store.WriterCache(db)
		require.NoError(t, err)
		require.Less(t, idle, busy/10)
	})
}

// TestTruncatingTheWALHidesNoCommit: it looks like none itself, and one that came
// just before it is still seen after it.
func TestTruncatingTheWALHidesNoCommit(t *testing.T) {
	db := open(t, store.Options{})
	conn, err := db.Reader().Conn(t.Context())
	require.NoError(t, err)
	defer conn.Close()
	version := func() (v int64) {
		require.NoError(t, conn.QueryRowContext(t.Context(), `PRAGMA data_version`).Scan(&v))
		return v
	}
	empty := func() {
		require.Positive(t, walBytes(t, db))
		done, err := store.EmptyLog(t.Context(), db, conn)
		require.NoError(t, err)
		require.True(t, done)
		require.Zero(t, walBytes(t, db))
	}
	write(t, db)
	before := version()
	empty()
	require.Equal(t, before, version())
	write(t, db)
	empty()
	require.NotEqual(t, before, version())
}

// TestExternalCheckpoint: the log is left to the other program, however much is
// written and however idle it is.
func TestExternalCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := watched(t, store.Options{ExternalCheckpoint: true})
		for range 60 { // 6 MB: more than the 1000 pages after which SQLite would reset the log
			write(t, db)
		}
		grown := walBytes(t, db)
		require.Greater(t, grown, int64(60*100_000))
		time.Sleep(time.Minute)
		require.Equal(t, grown, walBytes(t, db))
	})
}

// TestWALReportsTheOldestRead: what keeps the log from being used again, since
// when, whether it is a query or a transaction; and not what is over.
func TestWALReportsTheOldestRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := watched(t, store.Options{ExternalCheckpoint: true})
		write(t, db)
		write(t, db)
		wal := func() store.WAL {
			w, err := db.WAL(t.Context())
			require.NoError(t, err)
			return w
		}
		require.Nil(t, wal().Oldest)

		began := time.Now()
		rows, err := db.Reader().Query(`SELECT b FROM x`)
		require.NoError(t, err)
		require.True(t, rows.Next())
		time.Sleep(time.Second)
		tx, err := db.Reader().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		for range 2 {
			var n int
			require.NoError(t, tx.QueryRow(`SELECT count(*) FROM x`).Scan(&n))
			time.Sleep(time.Second)
		}
		require.Equal(t, &store.Reading{Since: began, Query: `SELECT b FROM x`}, wal().Oldest)
		require.NoError(t, rows.Close())
		require.Equal(t, &store.Reading{Since: began.Add(time.Second), Query: `SELECT count(*) FROM x`}, wal().Oldest)
		require.NoError(t, tx.Commit())
		require.Nil(t, wal().Oldest)
	})
}

// TestWALPending: what is in the log and not in the database file, and when that last shrank.
func TestWALPending(t *testing.T) {
	db := open(t, store.Options{ExternalCheckpoint: true})
	write(t, db)
	before, err := db.WAL(t.Context())
	require.NoError(t, err)
	require.Greater(t, before.Pending, int64(100_000))
	require.LessOrEqual(t, before.Pending, before.Bytes)
	old := time.Now().Add(-time.Hour)
	require.NoError(t, os.Chtimes(db.Path(), old, old))

	outsider, err := store.OpenOutsider(db.Path(), time.Second)
	require.NoError(t, err)
	defer outsider.Close()
	_, err = outsider.Exec(`PRAGMA wal_checkpoint`)
	require.NoError(t, err)
	after, err := db.WAL(t.Context())
	require.NoError(t, err)
	require.Zero(t, after.Pending)
	require.Equal(t, before.Bytes, after.Bytes, "not shorter by that")
	require.WithinDuration(t, time.Now(), after.CheckpointedAt, testkit.Limit)
}

// TestCloseWarnsOfARemainingWAL: another program that reads keeps the newest commits out of the
// database file, which may be copied now. An orderly stop says so.
func TestCloseWarnsOfARemainingWAL(t *testing.T) {
	for _, reads := range []bool{false, true} {
		var said bytes.Buffer
		db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Logger: slog.New(slog.NewTextHandler(&said, nil))})
		require.NoError(t, err)
		if reads {
			other, err := store.OpenOutsider(db.Path(), time.Second)
			require.NoError(t, err)
			defer other.Close()
			tx, err := other.Begin()
			require.NoError(t, err)
			defer tx.Rollback()
			require.NoError(t, tx.QueryRow(`SELECT count(*) FROM sqlite_schema`).Scan(new(int)))
		}
		write(t, db)
		require.NoError(t, db.Close())
		require.Equal(t, reads, bytes.Contains(said.Bytes(), []byte("the write-ahead log remains")), said.String())
	}
}
