package appfile

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/source/intake"
	"outlog/store"
)

// reading is the work of one read transaction. It may run again, and its results count only if
// the transaction as a whole succeeds.
type reading func(context.Context, *sql.Tx, moment) error

// moment describes the file at the beginning of a read transaction.
type moment struct {
	look         // the state of the files before it
	schema int64 // PRAGMA schema_version
}

// readTries is how often a read is tried at once when the file changes during it.
const readTries = 3

// snapshot runs do in one read transaction on committed data. The caller holds f.mu.
func (f *File) snapshot(ctx context.Context, do reading) (err error) {
	ctx = context.WithoutCancel(ctx) // the read is short, and each statement that can be cancelled costs goroutines
	for range readTries {
		if err = f.locate(); err != nil {
			return errors.Join(err, f.detach())
		}
		err = f.trySnapshot(ctx, do)
		if err == nil || f.opts.Optional && errors.Is(err, intake.ErrAbsent) { // the connection is fine, and in use for other tables
			return err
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
func (f *File) trySnapshot(ctx context.Context, do reading) (err error) {
	h := &f.handles
	if err := h.checkForeignWriter(); err != nil {
		return err
	}
	began, mode := h.look(), f.mode // a change from here on is seen after the read
	if f.db != nil && mode != readOnly && began != f.opened {
		if err := f.shut(); err != nil {
			return err
		}
	}
	if f.db == nil {
		if mode, err = f.readMode(); err != nil {
			return err
		}
	}
	defer func() {
		// A torn read may fail in any way, or not at all.
		if foreign := h.checkForeignWriter(); foreign != nil {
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
	version, err := f.lock(ctx, tx)
	if err != nil {
		return err
	}
	return do(ctx, tx, moment{began, version})
}

// mayBeTorn reports whether the files have changed during a read in a way that the connection's
// locks do not cover.
func (f *File) mayBeTorn(began look) bool {
	h := &f.handles
	now := h.look()
	switch {
	case f.mode != readOnly:
		return now.stamp != began.stamp || now.stamp != f.opened.stamp || f.mode == atRest && now.walSize > 0
	case f.isWAL: // the connection learns of commits through -shm only, so it must not outlive any other change
		if began = f.opened; now.index != began.index && h.lockedWithin(sameBurst) {
			return false
		}
	}
	return (now.stamp != began.stamp || now.counter != began.counter) && !h.lockedWithin(sameRequest)
}

// lock takes the read lock, and returns the version of the schema.
func (f *File) lock(ctx context.Context, q store.Querier) (version int64, err error) {
	if err := q.QueryRowContext(ctx, `PRAGMA schema_version`).Scan(&version); err != nil {
		return 0, err
	}
	f.isWAL = f.handles.isWAL()
	return version, nil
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
	case f.handles.readOnly && (code&0xff == sqlite3.SQLITE_CANTOPEN || code&0xff == sqlite3.SQLITE_READONLY):
		unsafe = errNoIndex
	case code&0xff == sqlite3.SQLITE_NOTADB:
		return fmt.Errorf("%w, or an encrypted one: %s", ErrNoDatabase, f.opts.Path)
	case errors.Is(err, intake.ErrAbsent), errors.Is(err, ErrTable), errors.Is(err, ErrHoldsLog):
		return err
	default:
		return fmt.Errorf("read %s: %w", f.opts.Path, err)
	}
	return fmt.Errorf("%s %w: %w", f.opts.Path, intake.ErrBusy, unsafe)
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
