package store

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strconv"
)

// pragma is a setting and the value it must read back as.
type pragma struct{ name, value, want string }

// cacheCost is how much memory a cached page takes, in pages: SQLite keeps 0.3 KiB
// beside each, and the allocator of the driver then gives it the next power of two.
const cacheCost = 2

// pragmas lists the settings of a connection in the order they must be applied.
func (o Options) pragmas(r role) []pragma {
	sync := map[string]string{"FULL": "2", "NORMAL": "1"}[o.Synchronous]
	if r == roleWriter { // the writer syncs after the commit, see durable.go
		sync = "1"
	}
	cache := o.CacheMiB * 1024 / cacheCost
	if r == roleReader {
		cache /= 16
	}
	ms := strconv.FormatInt(o.BusyTimeout.Milliseconds(), 10)
	kib := strconv.Itoa(-cache)
	ps := []pragma{{"busy_timeout", ms, ms}}
	if r == roleReader {
		ps = append(ps, pragma{"query_only", "1", "1"})
	} else {
		pages := "1000"
		if o.ExternalCheckpoint {
			pages = "0"
		}
		if !o.immutable { // a read-only file has no log and gets none
			ps = append(ps, pragma{"journal_mode", "WAL", "wal"})
		}
		ps = append(ps, pragma{"wal_autocheckpoint", pages, pages})
	}
	ps = append(ps,
		pragma{"synchronous", sync, sync},
		pragma{"foreign_keys", "1", "1"},
		pragma{"cache_size", kib, kib},
		pragma{"journal_size_limit", "67108864", "67108864"},
		pragma{"recursive_triggers", "0", "0"},
	)
	if runtime.GOOS == "darwin" { // there, fsync alone does not reach the disk
		ps = append(ps, pragma{"fullfsync", "1", "1"}, pragma{"checkpoint_fullfsync", "1", "1"})
	}
	return ps
}

// configure applies the settings in order and verifies each: SQLite ignores
// unknown names and impossible values silently.
func (k *conn) configure(ctx context.Context, settings []pragma) error {
	for _, p := range settings {
		if _, err := k.sqliteConn.ExecContext(ctx, fmt.Sprintf("PRAGMA %s = %s", p.name, p.value), nil); err != nil {
			return fmt.Errorf("set %s: %w", p.name, err)
		}
		got, err := k.readPragma(ctx, p.name)
		if err != nil {
			return fmt.Errorf("read back %s: %w", p.name, err)
		}
		if got != p.want {
			return fmt.Errorf("%w: %s is %q, want %q", ErrPragma, p.name, got, p.want)
		}
	}
	return nil
}

// readPragma returns the value of a setting, "" if SQLite does not know its name.
func (k *conn) readPragma(ctx context.Context, name string) (string, error) {
	values, err := k.texts(ctx, "PRAGMA "+name)
	if err != nil || len(values) == 0 {
		return "", err
	}
	return values[0], nil
}

// texts runs a query past the cache of statements, and returns the first column of its rows.
func (k *conn) texts(ctx context.Context, query string) (all []string, err error) {
	rows, err := k.sqliteConn.QueryContext(ctx, query, nil)
	if err != nil {
		return nil, err
	}
	values := make([]driver.Value, len(rows.Columns()))
	for err = rows.Next(values); err == nil; err = rows.Next(values) {
		if len(values) > 0 {
			all = append(all, fmt.Sprint(values[0]))
		}
	}
	if err == io.EOF {
		err = nil
	}
	return all, errors.Join(err, rows.Close())
}
