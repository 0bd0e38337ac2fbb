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

// tableReader reads one table of the application's file, in short transactions.
type tableReader struct {
	Spec
	file          *appfile.Reader
	limits        limits
	wantedColumns []string            // the columns; nil means all
	copyLayout    capturestate.Layout // the newest layout of the copy; empty before the first scan
	migration     migrationDetector
	// beforePageRead runs first in each transaction that reads pages.
	beforePageRead func(context.Context, appfile.Snapshot) error
	// sampleCopyKeys returns some keys of the copy. It is called only if known is not empty.
	sampleCopyKeys func(context.Context) ([][]any, error)

	schema     *tableSchema // nil until it is known for definition
	definition tableDefinition
	readCount  int64
}

// limits are constants, except in tests.
type limits struct {
	batchRows     int           // of one read
	lookupTimeout time.Duration // of one lookup
	settleTime    time.Duration // see schemaWatch
	afterRead     func()
}

var defaultLimits = limits{batchRows: 1000, lookupTimeout: time.Second, settleTime: 5 * time.Second, afterRead: func() {}}

// newTableReader returns the reader of a table. r is its record, or an empty one.
func newTableReader(file *appfile.Reader, spec Spec, record capturestate.Record) tableReader {
	reader := tableReader{Spec: spec, file: file, limits: defaultLimits, wantedColumns: spec.Columns, beforePageRead: func(context.Context, appfile.Snapshot) error { return nil }}
	if spec.All {
		reader.wantedColumns = record.AllColumns
	}
	if len(record.Layouts) > 0 {
		reader.copyLayout = record.Layouts[len(record.Layouts)-1]
	}
	return reader
}

// read runs do in one transaction, if the schema has settled and the table can be captured. began
// is the shape with which a scan has begun, or nil. do must assign its results, because it may run again.
func (r *tableReader) read(ctx context.Context, began *tableSchema, do func(context.Context, appfile.Snapshot) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	var next tableReader // only a transaction that succeeds changes s
	var refused error
	err := intake.WhileBusy(ctx, func() error {
		return r.file.Read(ctx, func(ctx context.Context, at appfile.Snapshot) (err error) {
			next = *r
			if refused, err = next.refreshSchema(ctx, at); refused == nil && began != nil && next.schema != began {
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
	*r = next
	r.readCount++
	r.limits.afterRead()
	return refused
}

// refreshSchema brings the shape up to date. refused says why the table must not be read now.
func (r *tableReader) refreshSchema(ctx context.Context, snap appfile.Snapshot) (notReady, err error) {
	def, err := readDefinition(ctx, snap, r.Table)
	if err != nil {
		return nil, err
	}
	redefined := def != r.definition
	if redefined {
		r.schema, r.definition = nil, def
	}
	if wait := r.migration.observe(snap.Schema, redefined, snap.Modified, r.limits.settleTime); wait > 0 {
		return settlingError{wait}, nil
	}
	if r.schema != nil {
		return nil, nil
	}
	r.schema, err = r.loadSchema(ctx, snap)
	if errors.Is(err, intake.ErrAbsent) || errors.Is(err, appfile.ErrTable) {
		return err, nil
	}
	return nil, err
}

// findByKeys returns the captured row that the table has for each packed key, or one without values.
// SQLite compares with the key's affinity and collation, so the row may have a slightly different key.
func (r *tableReader) findByKeys(ctx context.Context, schema *tableSchema, keys [][]byte) (found []packedRow, err error) {
	if len(keys) == 0 {
		return nil, nil
	}
	err = r.read(ctx, schema, func(ctx context.Context, snap appfile.Snapshot) error {
		found = make([]packedRow, len(keys))
		for i, key := range keys {
			arguments := unpack(key)
			if len(arguments) != schema.KeyCount { // the key has other columns by now
				continue
			}
			err := snap.Scan(ctx, schema.selectByKey, arguments, func(values []driver.Value) bool {
				var buffer rowBuffer
				buffer.add(schema.order.AppendPosition(nil, schema.appendOrderValues(nil, values)), values[:len(schema.Columns)], schema.KeyCount)
				found[i] = buffer.at(0)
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
