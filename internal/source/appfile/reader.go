package appfile

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"time"

	"outlog/store"
)

// Reader reads any table of a File, under the same rules and through the same connection as the
// outbox table. It serves one goroutine.
type Reader struct{ follower }

// Reader returns a further reader of the file.
func (f *File) Reader() *Reader { return &Reader{follower{file: f}} }

// Name returns the file's path.
func (r *Reader) Name() string { return r.file.Name() }

// Sync ensures that a power cut cannot undo what was read.
func (r *Reader) Sync() error { return r.file.Sync() }

// Snapshot is a read transaction on committed data.
type Snapshot struct {
	store.Querier
	Schema   int64     // PRAGMA schema_version
	Modified time.Time // when the file was last written
	WAL      bool      // the file has a write-ahead log

	conn *sql.Conn
}

// Read runs do in one read transaction, which must be short. do may run several times, and its
// results count only if Read returns nil. The error wraps intake.ErrAbsent if there is no file,
// and intake.ErrBusy if the file cannot be read safely right now.
func (r *Reader) Read(ctx context.Context, do func(context.Context, Snapshot) error) error {
	r.file.mu.Lock()
	defer r.file.mu.Unlock()
	return r.file.snapshot(ctx, r.reading(do))
}

// Follow is Read, and notes the state of the files for Changed and Wait.
func (r *Reader) Follow(ctx context.Context, do func(context.Context, Snapshot) error) error {
	return r.follow(ctx, r.reading(do))
}

func (r *Reader) reading(do func(context.Context, Snapshot) error) reading {
	return func(ctx context.Context, tx *sql.Tx, at moment) error {
		return do(ctx, Snapshot{Querier: tx, Schema: at.schema, Modified: r.file.handles.stamp().latest(), WAL: r.file.isWAL, conn: r.file.conn})
	}
}

// Scan runs a query, and calls row with the driver's values of each row until row returns false.
// It avoids the cost of database/sql, which converts each value.
func (s Snapshot) Scan(ctx context.Context, query string, args []any, row func([]driver.Value) bool) error {
	named := make([]driver.NamedValue, len(args))
	for i, arg := range args {
		named[i] = driver.NamedValue{Ordinal: i + 1, Value: arg}
	}
	return s.conn.Raw(func(conn any) error {
		rows, err := conn.(driver.QueryerContext).QueryContext(ctx, query, named)
		if err != nil {
			return err
		}
		values := make([]driver.Value, len(rows.Columns()))
		for err = rows.Next(values); err == nil && row(values); {
			err = rows.Next(values)
		}
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return errors.Join(err, rows.Close())
	})
}
