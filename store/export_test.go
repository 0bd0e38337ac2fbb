package store

import (
	"context"
	"database/sql"
	"sync/atomic"
	"time"

	"modernc.org/sqlite"

	"outlog/internal/base/platform"
)

// SetMaxPages limits the database's size as a full disk would.
func SetMaxPages(db *DB, pages string) error {
	return db.writer.raw(func(k *conn) error { return k.control("PRAGMA max_page_count = " + pages) })
}

// OpenOutsider opens a connection as another program would.
func OpenOutsider(path string, patience time.Duration) (*sql.DB, error) {
	o, err := Options{Path: path, BusyTimeout: patience}.withDefaults()
	if err != nil {
		return nil, err
	}
	return openPool(o, rolePlain, 1, nil), nil
}

// WriterPragma reads a setting of the writer's connection.
func WriterPragma(db *DB, name string) (v string, err error) {
	err = db.writer.raw(func(k *conn) error {
		v, err = k.text(context.Background(), "PRAGMA "+name)
		return err
	})
	return v, err
}

// WriterCache returns the bytes of the writer's page cache.
func WriterCache(db *DB) (bytes int, err error) {
	err = db.writer.raw(func(k *conn) error {
		bytes, _, err = k.Status(sqlite.DBStatusCacheUsed, false)
		return err
	})
	return bytes, err
}

// KnownDurable reports up to where positions need no sync.
func KnownDurable(db *DB) (through int64) { return db.durable.through.Load() }

// TryPragma opens a connection with one more setting.
func TryPragma(ctx context.Context, path, name, value string) error {
	o, err := Options{Path: path}.withDefaults()
	if err != nil {
		return err
	}
	c := &connector{Connector: mustConnector(o.dsn()), role: rolePlain, pragma: append(o.pragmas(rolePlain), pragma{name, value})}
	k, err := c.Connect(ctx)
	if err != nil {
		return err
	}
	return k.Close()
}

// PretendRemote makes directories look as if they were on network file systems.
func PretendRemote(t interface{ Cleanup(func()) }, names map[string]string) {
	before := fileSystem
	fileSystem = func(dir string) platform.FileSystem {
		return platform.FileSystem{Name: names[dir], Network: names[dir] != ""}
	}
	t.Cleanup(func() { fileSystem = before })
}

// EmptyLog truncates the write-ahead log through conn, as Run does.
func EmptyLog(ctx context.Context, db *DB, conn *sql.Conn) (done bool, err error) {
	return db.truncate(ctx, conn)
}

// StopPollingWhenIdle makes Run rely only on the file watcher as soon as writes stop. It calls
// onIdle after each idle poll.
func RestAtOnce(t interface{ Cleanup(func()) }, begins func()) {
	before := rest
	rest.after, rest.slow, rest.look, rest.begins = 0, 0, time.Hour, begins
	t.Cleanup(func() { rest = before })
}

// CountIdlePolls counts the polls after which Run finds the database idle.
func CountRests(t interface{ Cleanup(func()) }) *atomic.Int64 {
	before, n := rest, new(atomic.Int64)
	rest.begins = func() { n.Add(1) }
	t.Cleanup(func() { rest = before })
	return n
}
