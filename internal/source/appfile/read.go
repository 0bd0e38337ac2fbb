package appfile

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/source/intake"
	"outlog/store"
)

// Bounds of a read. They limit memory use, and how long the read keeps the
// application's -wal from being reset.
const (
	maxRows  = 500
	maxBytes = 2 << 20 // An import needs twice this on the disk, within platform.Space.Headroom.
)

// Read returns a batch of the rows whose number is at least from.
func (f *File) Read(ctx context.Context, from int64) (b intake.Batch, err error) {
	err = f.inOutbox(ctx, func(ctx context.Context, tx *sql.Tx) (err error) {
		b, err = f.read(ctx, tx, from)
		return err
	})
	return b, err
}

// Follow is like Read, and also records the state of the files for Changed and Wait.
func (f *File) Follow(ctx context.Context, from int64) (b intake.Batch, err error) {
	err = f.follow(ctx, f.withTableCheck(func(ctx context.Context, tx *sql.Tx) (err error) {
		b, err = f.read(ctx, tx, from)
		return err
	}))
	return b, err
}

// Find returns the row with each number, or nil where there is none. It stops after maxReadBytes,
// so the result may be shorter than numbers.
func (f *File) Find(ctx context.Context, numbers []int64) (found []*intake.Row, err error) {
	err = f.inOutbox(ctx, func(ctx context.Context, tx *sql.Tx) (err error) {
		found, err = f.find(ctx, tx, numbers)
		return err
	})
	return found, err
}

// inOutbox runs do in one read transaction, in which the outbox table is usable.
func (f *File) inOutbox(ctx context.Context, do func(context.Context, *sql.Tx) error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.snapshot(ctx, f.withTableCheck(do))
}

// withTableCheck returns a read that checks the outbox table, and then runs do.
func (f *File) withTableCheck(do func(context.Context, *sql.Tx) error) reading {
	return func(ctx context.Context, tx *sql.Tx, at moment) error {
		if err := f.recheckTableAt(ctx, tx, at.schema); err != nil {
			return err
		}
		return do(ctx, tx)
	}
}

// recheckTable takes the read lock, and checks the table again if the schema has changed.
func (f *File) recheckTable(ctx context.Context, q store.Querier) error {
	version, err := f.lock(ctx, q)
	if err != nil {
		return err
	}
	return f.recheckTableAt(ctx, q, version)
}

// recheckTableAt inspects the outbox table again if the schema has changed. version is the current
// PRAGMA schema_version. A new connection compares the schema's SQL instead of the version, because
// another file with the same version may have been copied over this one.
func (f *File) recheckTableAt(ctx context.Context, q store.Querier, version int64) error {
	if f.checked && version == f.schema {
		return nil
	}

	// As a blob, the text also differs if the file's encoding has changed.
	const query = `SELECT CAST(coalesce(group_concat(sql, ';'), '') AS BLOB) FROM sqlite_schema`
	var defined string
	if err := q.QueryRowContext(ctx, query).Scan(&defined); err != nil {
		return fmt.Errorf("read the schema: %w", err)
	}

	if f.table == nil || defined != f.defined {
		t, err := inspectTable(ctx, q, f.opts)
		unfit, isUnusable := errors.AsType[*TableError](err)
		isUnrelatedTable := isUnusable && f.opts.Optional && !unfit.resembles
		if isUnrelatedTable {
			return absent("%s has no usable outbox table: table %s %s", unfit.Path, unfit.Table, unfit.Problem)
		}
		if err != nil {
			return err
		}
		f.table, f.defined = t, defined
	}

	f.schema, f.checked = version, true
	return nil
}

func (f *File) read(ctx context.Context, q store.Querier, from int64) (intake.Batch, error) {
	t := f.table
	b := intake.Batch{
		File:     f.handles.path,
		Layout:   intake.Layout{Table: t.layout.Table, Columns: maps.Clone(t.layout.Columns)},
		Shared:   t.shared,
		Modified: f.handles.stamp().latest(),
	}

	err := q.QueryRowContext(ctx, `SELECT coalesce(max(`+t.id+`), 0) FROM `+t.name).Scan(&b.Last)
	if err != nil {
		return b, err
	}
	if b.Last >= from {
		b.Rows, err = t.rows(ctx, q, from, b.Last)
	}
	return b, err
}

func (f *File) find(ctx context.Context, q store.Querier, numbers []int64) (found []*intake.Row, err error) {
	size := 0
	for _, number := range numbers {
		if size >= maxBytes {
			break
		}
		rows, err := f.table.rows(ctx, q, number, number)
		if err != nil {
			return nil, err
		}

		var r *intake.Row
		if len(rows) > 0 {
			r = &rows[0]
			size += sizeOf(r)
		}
		found = append(found, r)
	}
	return found, nil
}

// readRows returns the rows with numbers in a closed range, up to the bounds of a read. A row whose
// values SQLite cannot compute is returned as invalid, so that it does not hide the rows after it.
func (t *table) rows(ctx context.Context, q store.Querier, from, through int64) (list []intake.Row, err error) {
	where := ` FROM ` + t.name + ` WHERE ` + t.id + ` BETWEEN ? AND ? ORDER BY ` + t.id
	size := 0

	// readUntilError appends rows to result, and advances from past each of them.
	scan := func() error {
		rows, err := q.QueryContext(ctx, `SELECT `+t.columns+where, from, through)
		if err != nil {
			return err
		}
		defer rows.Close()

		for size < maxBytes && len(list) < maxRows && rows.Next() {
			r, err := scanRow(rows.Scan)
			if err != nil {
				return err
			}
			list = append(list, r)
			size += sizeOf(&r)
			from = r.Number + 1
		}
		return rows.Err()
	}

	for {
		cause := scan()
		if !isValueError(cause) {
			return list, cause
		}

		// The next row has caused the error, so read only its number.
		r := intake.Row{Invalid: "its values cannot be read: " + cause.Error()}
		if err := q.QueryRowContext(ctx, `SELECT `+t.id+where+` LIMIT 1`, from, through).Scan(&r.Number); err != nil {
			return nil, errors.Join(cause, err)
		}
		list = append(list, r)
		from = r.Number + 1
		if r.Number == through || len(list) >= maxRows {
			return list, nil
		}
	}
}

// isValueError reports whether a query may have failed because of the values of one row.
func isValueError(err error) bool {
	code := primaryCode(err)
	return code == sqlite3.SQLITE_ERROR || code == sqlite3.SQLITE_TOOBIG || code == sqlite3.SQLITE_NOMEM
}

// rowSize estimates how many bytes of memory a row takes.
func sizeOf(r *intake.Row) int {
	e := &r.Event
	size := len(r.Key) + len(e.AggregateType) + len(e.AggregateID) + len(e.Type) + len(e.ContentType) + len(e.Payload)
	for name, value := range e.Headers {
		size += len(name) + len(value)
	}
	return size
}
