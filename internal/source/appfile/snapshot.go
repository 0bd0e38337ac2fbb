package appfile

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
	"outlog/internal/source/intake"
	"outlog/store"
)

// reading is the work of one read transaction. It may run again, and its results count only if
// the transaction as a whole succeeds.
type reading func(context.Context, *sql.Tx, moment) error

// moment describes the file at the beginning of a read transaction.
type moment struct {
	look             // the state of the files before it
	schema int64     // PRAGMA schema_version
	opened time.Time // when its connection was opened
}

// readTries is how often a read is tried at once when the file changes during it.
const readTries = 3

// snapshot runs do in one read transaction on committed data, on a connection of its own. The
// caller holds f.mu.
func (f *File) snapshot(ctx context.Context, do reading) (err error) {
	ctx = context.WithoutCancel(ctx) // the read is short, and each statement that can be cancelled costs goroutines
	for range readTries {
		if err = f.locate(); err != nil {
			return err
		}
		err = f.trySnapshot(ctx, do)
		if err != nil {
			err = f.explain(err)
		}
		f.tidy()
		if !errors.Is(err, errChanged) && !errors.Is(err, errReplaced) {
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
	mode, began, err := f.readMode() // a change from here on is seen after the read
	if err != nil {
		return err
	}
	defer func() {
		replaced := h.checkInPlace()
		err = errors.Join(err, f.shut())
		if mode != atRest && !h.readOnly && h.isWAL() {
			h.mayOweTidy = true
		}
		// A torn read may fail in any way, or not at all.
		if unsafe := cmp.Or(replaced, h.checkForeignWriter()); unsafe != nil {
			err = unsafe
		} else if !isBusy(err) && f.mayBeTorn(began) {
			err = errChanged
		}
	}()
	opened := time.Now()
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
	h.look() // or the checkpoint of a close that the lock has waited for could be taken for a copied backup
	return do(ctx, tx, moment{began, version, opened})
}

// mayBeTorn reports whether the files have changed during a read in a way that the connection's
// locks do not cover.
func (f *File) mayBeTorn(began look) bool {
	h := &f.handles
	now := h.look()
	switch {
	case f.mode != readOnly:
		return now.stamp != began.stamp || (f.mode == atRest && now.walSize > 0)
	case f.isWAL && now.index != began.index && h.lockedWithin(sameBurst): // the connection learns of commits through -shm only
		return false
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
	if errors.As(err, &unsafe) {
		return fmt.Errorf("%s %w: %w", f.opts.Path, intake.ErrBusy, unsafe)
	}
	switch code := sqlcode.Of(err); {
	case code == sqlite3.SQLITE_READONLY_ROLLBACK:
		unsafe = errJournal
	case isBusy(err):
		unsafe = errLocked
	case f.handles.readOnly && (code&0xff == sqlite3.SQLITE_CANTOPEN || code&0xff == sqlite3.SQLITE_READONLY):
		unsafe = errNoIndex
	case code&0xff == sqlite3.SQLITE_NOTADB:
		return fmt.Errorf("%w, or an encrypted one: %s", ErrNoDatabase, f.opts.Path)
	case code&0xff == sqlite3.SQLITE_CORRUPT: // not wrapped, or it would get the advice for a damaged log
		return fmt.Errorf("read %s: %v; run PRAGMA integrity_check on your application's file, and restore its backup if that fails", f.opts.Path, err)
	case errors.Is(err, intake.ErrAbsent), errors.Is(err, ErrTable), errors.Is(err, ErrHoldsLog):
		return err
	default:
		return fmt.Errorf("read %s: %w", f.opts.Path, err)
	}
	return fmt.Errorf("%s %w: %w", f.opts.Path, intake.ErrBusy, unsafe)
}

func isBusy(err error) bool {
	code := sqlcode.Of(err) & 0xff
	return code == sqlite3.SQLITE_BUSY || code == sqlite3.SQLITE_PROTOCOL
}
