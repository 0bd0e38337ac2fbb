package appfile

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/intake"
	"outlog/store"
)

// Bounds of a read. They limit memory use, and how long the read keeps the
// application's -wal from being reset.
const (
	maxRows  = 500
	maxBytes = 8 << 20
)

// Read returns the rows with a number from the given one on.
func (f *File) Read(ctx context.Context, from int64) (b intake.Batch, err error) {
	err = f.snapshot(ctx, func(ctx context.Context, tx *sql.Tx, _ look) (err error) {
		b, err = f.read(ctx, tx, from)
		return err
	})
	return b, err
}

// Follow is Read, and notes the state of the files for Changed and Wait.
func (f *File) Follow(ctx context.Context, from int64) (b intake.Batch, err error) {
	f.subscribe()
	f.seen = f.handles.look() // for a read that fails early
	f.before = f.seen
	err = f.snapshot(ctx, func(ctx context.Context, tx *sql.Tx, began look) (err error) {
		f.seen, f.before = began, f.opened
		b, err = f.read(ctx, tx, from)
		return err
	})
	f.noticed = f.used
	return b, err
}

// Find returns the row with each number, nil where there is none.
func (f *File) Find(ctx context.Context, numbers []int64) (found []*intake.Row, err error) {
	err = f.snapshot(ctx, func(ctx context.Context, tx *sql.Tx, _ look) (err error) {
		found, err = f.find(ctx, tx, numbers)
		return err
	})
	return found, err
}

// readTries is how often a read is tried at once when the file changes during it.
const readTries = 3

// snapshot runs do in one read transaction on committed data. It passes the state of the files
// before the transaction.
func (f *File) snapshot(ctx context.Context, do func(context.Context, *sql.Tx, look) error) (err error) {
	ctx = context.WithoutCancel(ctx) // the read is short, and each statement that can be cancelled costs goroutines
	for range readTries {
		if err = f.locate(); err != nil {
			return errors.Join(err, f.detach())
		}
		if err = f.trySnapshot(ctx, do); err == nil {
			return nil
		}
		err = errors.Join(f.explain(err), f.detach()) // the connection's cache may hold uncommitted pages
		if !errors.Is(err, errChanged) {
			break
		}
	}
	return err
}

// trySnapshot is one try of snapshot. SQLite's locks keep out only programs that use the same
// locks, so it checks before and after the read that no other kind of program was writing.
func (f *File) trySnapshot(ctx context.Context, do func(context.Context, *sql.Tx, look) error) (err error) {
	h := &f.handles
	if err := h.foreign(); err != nil {
		return err
	}
	if f.db != nil && f.mode == atRest && h.look() != f.opened {
		if err := f.shut(); err != nil {
			return err
		}
	}
	began, mode := h.look(), f.readMode() // a change between the two is seen after the read
	defer func() {
		// A torn read may fail in any way, or not at all.
		if foreign := h.foreign(); foreign != nil {
			err = foreign
		} else if !isBusy(err) && f.mayBeTorn(began) {
			err = errChanged
		}
	}()
	if err := f.connect(ctx, mode); err != nil {
		return err
	}
	tx, err := f.conn.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()
	if err := f.judge(ctx, tx); err != nil {
		return err
	}
	return do(ctx, tx, began)
}

// mayBeTorn reports whether the files have changed during a read in a way that the connection's
// locks do not cover.
func (f *File) mayBeTorn(began look) bool {
	now := f.handles.look()
	if f.mode == atRest {
		return now.stamp != began.stamp || now.stamp != f.opened.stamp || now.walSize > 0
	}
	if f.isWAL { // the connection learns of commits through -shm only, so it must not outlive any other change
		began = f.opened
	}
	return (now.stamp != began.stamp || now.counter != began.counter) && !f.handles.proven()
}

// judge takes the read lock, and checks the table again if the schema has changed.
func (f *File) judge(ctx context.Context, q store.Querier) error {
	var version int64
	if err := q.QueryRowContext(ctx, `PRAGMA schema_version`).Scan(&version); err != nil {
		return err
	}
	f.isWAL = f.handles.isWAL()
	f.handles.indexed = f.isWAL && f.mode != atRest
	if f.table != nil && version == f.schema {
		return nil
	}
	t, err := judge(ctx, q, f.opts)
	if err == nil {
		f.table, f.schema = t, version
	}
	return err
}

// explain says in the operator's terms why a read has failed.
func (f *File) explain(err error) error {
	var unsafe unsafeError
	switch code := store.Code(err); {
	case errors.As(err, &unsafe):
	case code == sqlite3.SQLITE_READONLY_ROLLBACK:
		unsafe = errJournal
	case isBusy(err):
		unsafe = errLocked
	case code&0xff == sqlite3.SQLITE_NOTADB:
		return fmt.Errorf("%w, or an encrypted one: %s", ErrNoDatabase, f.opts.Path)
	case errors.Is(err, intake.ErrAbsent), errors.Is(err, ErrTable), errors.Is(err, ErrHoldsLog):
		return err
	default:
		return fmt.Errorf("read %s: %w", f.opts.Path, err)
	}
	return fmt.Errorf("%s %w: %w", f.opts.Path, intake.ErrBusy, unsafe)
}

func (f *File) read(ctx context.Context, q store.Querier, from int64) (intake.Batch, error) {
	t := f.table
	b := intake.Batch{File: f.handles.path, Layout: intake.Layout{Table: t.layout.Table, Columns: maps.Clone(t.layout.Columns)}, Shared: t.shared, Modified: f.handles.stamp().latest()}
	err := q.QueryRowContext(ctx, `SELECT coalesce(max(`+t.id+`), 0) FROM `+t.name).Scan(&b.Last)
	if err == nil && b.Last >= from {
		b.Rows, err = t.rows(ctx, q, from, b.Last)
	}
	return b, err
}

func (f *File) find(ctx context.Context, q store.Querier, numbers []int64) (found []*intake.Row, err error) {
	for size := 0; len(found) < len(numbers) && size < maxBytes; {
		rows, err := f.table.rows(ctx, q, numbers[len(found)], numbers[len(found)])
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

// rows returns the first rows with numbers in a closed range. A row whose values SQLite cannot
// compute is returned as an invalid one, so that it does not hide the rows after it.
func (t *table) rows(ctx context.Context, q store.Querier, from, through int64) (list []intake.Row, err error) {
	where := ` FROM ` + t.name + ` WHERE ` + t.id + ` BETWEEN ? AND ? ORDER BY ` + t.id
	size := 0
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
			list, size, from = append(list, r), size+sizeOf(&r), r.Number+1
		}
		return rows.Err()
	}
	for {
		cause := scan()
		if code := store.Code(cause) & 0xff; code != sqlite3.SQLITE_ERROR && code != sqlite3.SQLITE_TOOBIG && code != sqlite3.SQLITE_NOMEM {
			return list, cause
		}
		r := intake.Row{Invalid: "its values cannot be read: " + cause.Error()}
		if err := q.QueryRowContext(ctx, `SELECT `+t.id+where+` LIMIT 1`, from, through).Scan(&r.Number); err != nil {
			return nil, errors.Join(cause, err)
		}
		if list, from = append(list, r), r.Number+1; r.Number == through || len(list) >= maxRows {
			return list, nil
		}
	}
}

// sizeOf is about how much memory a row takes.
func sizeOf(r *intake.Row) int {
	e := &r.Event
	size := len(r.Key) + len(e.AggregateType) + len(e.AggregateID) + len(e.Type) + len(e.ContentType) + len(e.Payload)
	for name, value := range e.Headers {
		size += len(name) + len(value)
	}
	return size
}

func isBusy(err error) bool {
	code := store.Code(err) & 0xff
	return code == sqlite3.SQLITE_BUSY || code == sqlite3.SQLITE_PROTOCOL
}

// unlessBusy ignores the error that the file was in use.
func unlessBusy(err error) error {
	if isBusy(err) {
		return nil
	}
	return err
}
