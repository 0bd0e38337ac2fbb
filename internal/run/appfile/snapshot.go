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
	"outlog/internal/run/intake"
	"outlog/store"
)

// readFunc is the body of a read transaction. It may run several times, and its results are valid
// only if the transaction as a whole succeeds.
type readFunc func(context.Context, *sql.Tx, readStart) error

// readStart describes the file at the beginning of a read transaction.
type readStart struct {
	fileState               // The files just before the transaction.
	schemaVersion int64     // PRAGMA schema_version
	openedAt      time.Time // When the connection was opened.
}

// maxReadAttempts is how often a read is attempted if the file keeps changing during it.
const maxReadAttempts = 3

// readSnapshot opens a connection, and runs do in one read transaction on committed data. It tries
// again if the file was replaced or the read may be torn. The caller holds f.mu.
func (f *File) readSnapshot(ctx context.Context, do readFunc) (err error) {
	// The read is short, and each statement that can be cancelled costs goroutines.
	ctx = context.WithoutCancel(ctx)

	for range maxReadAttempts {
		if err = f.ensureOpen(); err != nil {
			return err
		}

		err = f.tryReadSnapshot(ctx, do)
		if err != nil {
			err = f.explainReadError(err)
		}
		f.cleanUpWAL()

		if !errors.Is(err, errChanged) && !errors.Is(err, errReplaced) {
			break
		}
	}
	return err
}

// tryReadSnapshot connects, runs do in a read transaction, and disconnects. SQLite's locks keep out
// only programs that use the same locks. So it also checks, before and after the read, that no
// other kind of program was writing, which could have made the read inconsistent (torn).
func (f *File) tryReadSnapshot(ctx context.Context, do readFunc) (err error) {
	h := &f.handles
	if err := h.checkForeignWriter(); err != nil {
		return err
	}

	// mayBeTorn detects any change from this state on.
	mode, before, err := f.chooseReadMode()
	if err != nil {
		return err
	}

	defer func() {
		replacedErr := h.checkNotReplaced()
		err = errors.Join(err, f.disconnect())
		if mode != modeImmutable && !h.isReadOnlyMount && h.isWAL() {
			h.mayNeedCleanup = true // This connection may have caused a -wal to stay behind.
		}

		// A torn read may fail in any way, or not at all. So these errors replace the read's
		// result.
		if unsafeErr := cmp.Or(replacedErr, h.checkForeignWriter()); unsafeErr != nil {
			err = unsafeErr
		} else if !isBusy(err) && f.mayBeTorn(before) {
			err = errChanged
		}
	}()

	openedAt := time.Now()
	if err := f.connect(ctx, mode); err != nil {
		return err
	}
	tx, err := f.conn.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()

	version, err := f.takeReadLock(ctx, tx)
	if err != nil {
		return err
	}

	// While takeReadLock waited, the application may have checkpointed its -wal and closed the file.
	// Record that change now. Later it would look like a backup that was copied over the file.
	h.readState()
	return do(ctx, tx, readStart{fileState: before, schemaVersion: version, openedAt: openedAt})
}

// mayBeTorn reports whether the read that has just ended may have seen inconsistent data, because
// the files changed meanwhile and SQLite's locks did not protect it. before is their earlier state.
func (f *File) mayBeTorn(before fileState) bool {
	h := &f.handles
	after := h.readState()
	if f.mode != modeReadOnly {
		// Only modeReadOnly makes this reader visible to a writer. Otherwise any write may tear the read.
		return after.Stamp != before.Stamp
	}

	// A writer that updates the -shm, and was recently seen with a lock, respects this reader.
	committedThroughSHM := f.isWAL && after.shmHeader != before.shmHeader
	if committedThroughSHM && h.sawLockWithin(longProofWindow) {
		return false
	}

	// Any other change is safe only if the writer's lock was seen immediately before it.
	hasChanged := after.Stamp != before.Stamp || after.changeCounter != before.changeCounter
	return hasChanged && !h.sawLockWithin(shortProofWindow)
}

// takeReadLock makes SQLite take its read lock by reading the schema version, which it returns. It
// also updates f.isWAL.
func (f *File) takeReadLock(ctx context.Context, q store.Querier) (version int64, err error) {
	if err := q.QueryRowContext(ctx, `PRAGMA schema_version`).Scan(&version); err != nil {
		return 0, err
	}
	f.isWAL = f.handles.isWAL()
	return version, nil
}

// explainReadError translates the error of a read for the operator. The result wraps intake.ErrBusy
// if a later read may succeed.
func (f *File) explainReadError(err error) error {
	if reason, ok := errors.AsType[unsafeReadError](err); ok {
		return f.busyError(reason)
	}

	code := primaryCode(err)
	switch {
	case sqlcode.Of(err) == sqlite3.SQLITE_READONLY_ROLLBACK:
		return f.busyError(errHotJournal)
	case isBusy(err):
		return f.busyError(errLocked)
	case store.IsFull(err):
		return f.busyError(errNoSpace)
	case f.handles.isReadOnlyMount && (code == sqlite3.SQLITE_CANTOPEN || code == sqlite3.SQLITE_READONLY):
		return f.busyError(errCannotCreateSHM)
	case code == sqlite3.SQLITE_NOTADB:
		return fmt.Errorf("%w, or an encrypted one: %s", ErrNoDatabase, f.opts.Path)
	case code == sqlite3.SQLITE_CORRUPT:
		// The error is not wrapped, or the operator would get the advice for a damaged log.
		return fmt.Errorf("read %s: %v; run PRAGMA integrity_check on your application's file, "+
			"and restore its backup if that fails", f.opts.Path, err)
	case errors.Is(err, intake.ErrAbsent), errors.Is(err, ErrTable), errors.Is(err, ErrContainsLog):
		return err
	default:
		return fmt.Errorf("read %s: %w", f.opts.Path, err)
	}
}

func (f *File) busyError(reason unsafeReadError) error {
	return fmt.Errorf("%s %w: %w", f.opts.Path, intake.ErrBusy, reason)
}

// primaryCode returns SQLite's result code for err, without the bits of an extended code.
func primaryCode(err error) int { return sqlcode.Of(err) & 0xff }

func isBusy(err error) bool {
	code := primaryCode(err)
	return code == sqlite3.SQLITE_BUSY || code == sqlite3.SQLITE_PROTOCOL
}
