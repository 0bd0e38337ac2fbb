package capture

import (
	"context"
	"database/sql/driver"
	"errors"
	"time"

	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
)

// source reads one table of the application's file, in short transactions.
type source struct {
	Spec
	file   *appfile.Reader
	limits limits
	wanted []string            // the columns; nil means all
	known  capturestate.Layout // the newest layout of the copy; empty before the first scan
	schema schemaWatch
	// beforePages runs first in each transaction that reads pages.
	beforePages func(context.Context, appfile.Snapshot) error
	// copiedKeys returns some keys of the copy. It is called only if known is not empty.
	copiedKeys func(context.Context) ([][]any, error)

	shape      *shape // nil until it is known for definition
	definition definition
	reads      int64
}

// limits are constants, except in tests.
type limits struct {
	partRows   int           // of one read
	lookupTime time.Duration // of one lookup
	settle     time.Duration // see schemaWatch
	afterRead  func()
}

var usualLimits = limits{partRows: 1000, lookupTime: time.Second, settle: 5 * time.Second, afterRead: func() {}}

// newSource returns the reader of a table. r is its record, or an empty one.
func newSource(file *appfile.Reader, spec Spec, r capturestate.Record) source {
	s := source{Spec: spec, file: file, limits: usualLimits, wanted: spec.Columns, beforePages: func(context.Context, appfile.Snapshot) error { return nil }}
	if spec.All {
		s.wanted = r.AllColumns
	}
	if len(r.Layouts) > 0 {
		s.known = r.Layouts[len(r.Layouts)-1]
	}
	return s
}

// read runs do in one transaction, if the schema has settled and the table can be captured. began
// is the shape with which a scan has begun, or nil. do must assign its results, because it may run again.
func (s *source) read(ctx context.Context, began *shape, do func(context.Context, appfile.Snapshot) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	var next source // only a transaction that succeeds changes s
	var refused error
	err := intake.WhileBusy(ctx, func() error {
		return s.file.Read(ctx, func(ctx context.Context, at appfile.Snapshot) (err error) {
			next = *s
			if refused, err = next.inspect(ctx, at); refused == nil && began != nil && next.shape != began {
				refused = settlingError{} // the file was replaced by an old one, which needed no time to settle
			}
			if err != nil {
				return err
			}
			if refused != nil || do == nil {
				return nil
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
	if wait := s.schema.observe(at.Schema, redefined, at.Modified, s.limits.settle); wait > 0 {
		return settlingError{wait}, nil
	}
	if s.shape != nil {
		return nil, nil
	}
	s.shape, err = s.describe(ctx, at)
	if errors.Is(err, intake.ErrAbsent) || errors.Is(err, appfile.ErrTable) {
		return err, nil
	}
	return nil, err
}

// find returns the captured row that the table has for each packed key, or one without values.
// SQLite compares with the key's affinity and collation, so the row may have a slightly different key.
func (s *source) find(ctx context.Context, sh *shape, keys [][]byte) (found []row, err error) {
	if len(keys) == 0 {
		return nil, nil
	}
	err = s.read(ctx, sh, func(ctx context.Context, at appfile.Snapshot) error {
		found = make([]row, len(keys))
		for i, key := range keys {
			arguments := unpack(key)
			if len(arguments) != sh.Keys { // the key has other columns by now
				continue
			}
			err := at.Scan(ctx, sh.find, arguments, func(values []driver.Value) bool {
				var one rows
				one.pack(sh.order.Append(nil, sh.orderOf(nil, values)), values[:len(sh.Columns)], sh.Keys)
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
