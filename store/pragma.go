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

// pragma is a connection setting. Its value must have the form in which SQLite reports it.
type pragma struct{ name, value string }

// cacheCost is how much memory a cached page takes, in pages: SQLite keeps 0.3 KiB
// beside each, and the allocator of the driver then gives it the next power of two.
const cacheCost = 2

// usualCheckpoint stands for 1,000 pages, or for as many bytes as 1,000 usual pages if they are smaller.
const usualCheckpoint = "usual"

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
	ps := []pragma{{"busy_timeout", strconv.FormatInt(o.BusyTimeout.Milliseconds(), 10)}}
	if r == roleReader {
		ps = append(ps, pragma{"query_only", "1"})
	} else {
		pages := usualCheckpoint
		if o.ExternalCheckpoint {
			pages = "0"
		}
		if !o.immutable { // a read-only file has no log and gets none
			ps = append(ps, pragma{"journal_mode", "wal"})
		}
		// secure_delete overwrites deleted rows, so that pruned payloads cannot be read from the file.
		ps = append(ps, pragma{"wal_autocheckpoint", pages}, pragma{"secure_delete", "1"})
	}
	ps = append(ps,
		pragma{"synchronous", sync},
		pragma{"foreign_keys", "1"},
		pragma{"cache_size", strconv.Itoa(-cache)},
		pragma{"journal_size_limit", "67108864"},
		pragma{"recursive_triggers", "0"},
	)
	if runtime.GOOS == "darwin" { // there, fsync alone does not reach the disk
		ps = append(ps, pragma{"fullfsync", "1"}, pragma{"checkpoint_fullfsync", "1"})
	}
	return ps
}

// configure applies the settings in order. It reads each one back, because SQLite silently ignores
// unknown names and impossible values.
func (k *conn) configure(ctx context.Context, settings []pragma) error {
	for _, p := range settings {
		if p.value == usualCheckpoint {
			var err error
			if p.value, err = k.text(ctx, "SELECT max(1000, 4096000 / page_size) FROM pragma_page_size"); err != nil {
				return fmt.Errorf("read page_size: %w", err)
			}
		}

		if _, err := k.sqliteConn.ExecContext(ctx, fmt.Sprintf("PRAGMA %s = %s", p.name, p.value), nil); err != nil {
			return fmt.Errorf("set %s: %w", p.name, err)
		}

		got, err := k.text(ctx, "PRAGMA "+p.name)
		if err != nil {
			return fmt.Errorf("read back %s: %w", p.name, err)
		}
		if got != p.value {
			return fmt.Errorf("%w: %s is %q, want %q", ErrPragma, p.name, got, p.value)
		}
	}
	return nil
}

// queryText runs a query for a single value, without using the statement cache. It returns "" if
// there is no row, as for a pragma that SQLite does not know.
func (k *conn) text(ctx context.Context, query string) (string, error) {
	rows, err := k.sqliteConn.QueryContext(ctx, query, nil)
	if err != nil {
		return "", err
	}

	row := []driver.Value{""}
	if err = rows.Next(row); err == io.EOF {
		err = nil
	}
	return fmt.Sprint(row[0]), errors.Join(err, rows.Close())
}
