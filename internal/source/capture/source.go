package capture

import (
	"bytes"
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"time"

	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
)

// source reads one table of the application's file, in short transactions.
type source struct {
	Spec
	file   *appfile.Reader
	limits limits
	wanted []string // the columns; nil means all
	schema schemaWatch

	shape      *shape // nil until it is known for definition
	definition definition
	modified   time.Time
	reads      int64
}

// limits are constants, except in tests.
type limits struct {
	pageRows  int           // of one read
	chunkRows int           // on average
	keptBytes int           // of differing chunks that wait in memory for the guard
	settle    time.Duration // see schemaWatch
	afterRead func()
}

var usualLimits = limits{pageRows: 1000, chunkRows: 64, keptBytes: 4 << 20, settle: 5 * time.Second, afterRead: func() {}}

// pageBytes limits a read of large rows.
const pageBytes = 2 << 20

// read runs do in one transaction, if the schema has settled and the table can be captured.
// do must assign its results, because it may run again.
func (s *source) read(ctx context.Context, do func(context.Context, appfile.Snapshot) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	var next source // only a transaction that succeeds changes s
	var refused error
	err := intake.WhileBusy(ctx, func() error {
		return s.file.Read(ctx, func(ctx context.Context, at appfile.Snapshot) (err error) {
			next = *s
			if refused, err = next.inspect(ctx, at); err != nil || refused != nil || do == nil {
				return err
			}
			return do(ctx, at)
		})
	})
	if err != nil {
		return err
	}
	*s = next
	s.reads++
	s.limits.afterRead()
	return refused
}

// inspect brings the shape up to date. refused says why the table must not be read now.
func (s *source) inspect(ctx context.Context, at appfile.Snapshot) (refused, err error) {
	d, err := definitionOf(ctx, at, s.Table)
	if err != nil {
		return nil, err
	}
	redefined := d != s.definition
	if redefined {
		s.shape, s.definition = nil, d
	}
	s.modified = at.Modified
	if wait := s.schema.observe(at.Schema, redefined, at.Modified, s.limits.settle); wait > 0 {
		return settlingError{wait}, nil
	}
	if s.shape != nil {
		return nil, nil
	}
	s.shape, err = describe(ctx, at, s.file.Name(), s.Spec, d, s.wanted)
	if errors.Is(err, intake.ErrAbsent) || errors.Is(err, appfile.ErrTable) {
		return err, nil
	}
	return nil, err
}

// readAs is read for a scan that has begun with a shape.
func (s *source) readAs(ctx context.Context, began *shape, do func(context.Context, appfile.Snapshot) error) error {
	err := s.read(ctx, do)
	if err == nil && s.shape != began { // the file was replaced by an old one, which needed no time to settle
		return settlingError{}
	}
	return err
}

// page reads the rows after a cursor, or the first rows if it is nil. It returns the next cursor,
// nil at the end of the table.
func (s *source) page(ctx context.Context, sh *shape, after []any, into *rows) (next []any, err error) {
	query := sh.next
	if after == nil {
		query = sh.first
	}
	err = s.readAs(ctx, sh, func(ctx context.Context, at appfile.Snapshot) error {
		into.reset()
		next = nil
		size := 0
		return at.Scan(ctx, query, after, func(values []driver.Value) bool {
			into.pack(values[:len(sh.Columns)], sh.Keys)
			if size += largeBytes(values); into.len() < s.limits.pageRows && size+len(into.buffer) < pageBytes {
				return true
			}
			next = unpack(packAll(values[sh.cursor[0]:sh.cursor[1]])) // the driver would bind an empty BLOB as NULL
			return false
		})
	})
	if err == nil && next != nil && bytes.Equal(packAll(next), packAll(after)) {
		err = fmt.Errorf("table %s cannot be read in the order of its key; run PRAGMA integrity_check on the file", s.Table)
	}
	return next, err
}

// largeBytes returns the size of the values that are read, but not kept.
func largeBytes(values []driver.Value) (size int) {
	for _, v := range values {
		n := 0
		switch v := v.(type) {
		case string:
			n = len(v)
		case []byte:
			n = len(v)
		}
		if n > maxValue {
			size += n
		}
	}
	return size
}

// find returns the row that the table has for each packed key, or one without values. SQLite
// compares with the key's affinity and collation, so the row may have a slightly different key.
func (s *source) find(ctx context.Context, sh *shape, keys [][]byte) (found []row, err error) {
	if len(keys) == 0 {
		return nil, nil
	}
	err = s.readAs(ctx, sh, func(ctx context.Context, at appfile.Snapshot) error {
		found = make([]row, len(keys))
		for i, key := range keys {
			arguments := unpack(key)
			if len(arguments) != sh.Keys { // a migration has changed the key
				continue
			}
			err := at.Scan(ctx, sh.find, arguments, func(values []driver.Value) bool {
				var one rows
				one.pack(values, sh.Keys)
				found[i] = one.at(0)
				return false
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	return found, err
}
