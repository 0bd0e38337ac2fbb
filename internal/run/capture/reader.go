package capture

import (
	"context"
	"database/sql/driver"
	"errors"
	"time"

	"outlog/internal/admin/capturestate"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// tableReader reads one table of the application's file, in short transactions.
type tableReader struct {
	Spec
	file   *appfile.Reader
	limits limits

	wantedColumns []string            // If nil, all columns are captured.
	copyLayout    capturestate.Layout // The copy's newest layout. It is empty before the first scan.
	migration     migrationDetector

	// beforePageRead is called at the start of each transaction that reads pages.
	beforePageRead func(context.Context, appfile.Snapshot) error

	// sampleCopyKeys returns some keys of the copy. It is called only if copyLayout is not empty.
	sampleCopyKeys func(context.Context) ([][]any, error)

	schema     *tableSchema // reset to nil when definition changes
	definition tableDefinition
	readCount  int64 // The number of successful read transactions.
}

// limits are constants, except in tests.
type limits struct {
	batchRows     int
	lookupTimeout time.Duration
	settleTime    time.Duration // See migrationDetector.
	afterRead     func()
}

var defaultLimits = limits{
	batchRows:     1000,
	lookupTimeout: time.Second,
	settleTime:    5 * time.Second,
	afterRead:     func() {},
}

// newTableReader returns a reader for a table. record is empty if the table was never captured.
func newTableReader(file *appfile.Reader, spec Spec, record capturestate.Record) tableReader {
	reader := tableReader{
		Spec:           spec,
		file:           file,
		limits:         defaultLimits,
		wantedColumns:  spec.Columns,
		beforePageRead: func(context.Context, appfile.Snapshot) error { return nil },
	}

	// `columns: all` stands for the columns at the first scan. Before that scan, the list is nil.
	if spec.All {
		reader.wantedColumns = record.AllColumns
	}
	if len(record.Layouts) > 0 {
		reader.copyLayout = record.Layouts[len(record.Layouts)-1]
	}
	return reader
}

// read calls fn in a read transaction on the application's file, after it has brought r.schema up
// to date. It fails without calling fn if the table cannot be captured, or a migration may be in
// progress. The transaction may be retried, so fn must overwrite its results.
//
// A scan passes the schema with which it began as scanSchema, so that read also fails if that has
// changed. Other callers pass nil. With a nil fn, read only refreshes the schema.
func (r *tableReader) read(
	ctx context.Context, scanSchema *tableSchema, fn func(context.Context, appfile.Snapshot) error,
) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	var updated tableReader // This working copy replaces r only if the transaction succeeds.
	var notReady error      // It does not fail the transaction, so that r keeps what was learned of the schema.
	err := intake.RetryWhileBusy(ctx, func() error {
		return r.file.Read(ctx, func(ctx context.Context, snap appfile.Snapshot) (err error) {
			updated = *r
			notReady, err = updated.refreshSchema(ctx, snap)
			if err != nil {
				return err
			}

			// An old file with another schema may have been put in place. refreshSchema accepts that,
			// because it waits only after recent changes. A settlingError makes the scan start over.
			changedDuringScan := scanSchema != nil && updated.schema != scanSchema
			if notReady == nil && changedDuringScan {
				notReady = settlingError{}
			}

			if notReady != nil || fn == nil {
				return nil
			}
			return fn(ctx, snap)
		})
	})
	if err != nil {
		return err
	}

	*r = updated
	r.readCount++
	r.limits.afterRead()
	return notReady
}

// refreshSchema reloads the schema if the table's definition has changed. notReady is set if the
// table is missing, unusable or possibly being migrated. err is set if a query has failed.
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

// findByKeys looks up rows in the application's table by their encoded keys. The result has an
// empty row for a key that matches no captured row. SQLite applies the key's affinity and
// collation, so the key 'A' may find the row 'a'.
func (r *tableReader) findByKeys(
	ctx context.Context, schema *tableSchema, keys [][]byte,
) (found []packedRow, err error) {
	if len(keys) == 0 {
		return nil, nil
	}

	err = r.read(ctx, schema, func(ctx context.Context, snap appfile.Snapshot) error {
		found = make([]packedRow, len(keys))
		for i, key := range keys {
			arguments := unpack(key)
			if len(arguments) != schema.KeyCount {
				continue // The key was stored before the key columns changed.
			}

			err := snap.Scan(ctx, schema.selectByKey, arguments, func(values []driver.Value) bool {
				position := schema.order.AppendPosition(nil, schema.appendOrderValues(nil, values))
				var buffer rowBuffer
				buffer.add(position, values[:len(schema.Columns)], schema.KeyCount)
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
