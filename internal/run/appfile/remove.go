package appfile

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
	"outlog/internal/run/intake"
	"outlog/store"
)

// removeBatchSize limits the rows that one transaction deletes, because other programs cannot read
// until the transaction ends.
const removeBatchSize = 100

// While another program is reading, Remove pauses and tries again. It gives up after
// maxRemoveFailures failures in one call.
const (
	maxRemoveFailures = 25
	removeRetryDelay  = time.Millisecond
)

// appIdleAfter is how long the application must not have written to count as idle.
var appIdleAfter = 2 * time.Second

// trimTimeout is how long a trim waits for other programs.
const trimTimeout = 10 * time.Second

// defaultAutoCheckpointPages is SQLite's default for PRAGMA wal_autocheckpoint.
const defaultAutoCheckpointPages = 1000

// These errors say why Remove has left rows in the table.
var (
	errNoLockProof = errors.New("outlog has not seen the application hold SQLite's default locks " +
		"during its latest change, and a write could damage a file with other locks or in a virtual machine")
	errOpenWithoutLock = fmt.Errorf("%w; it may run in a virtual machine such as Docker Desktop's, "+
		"or not use SQLite's default locks, and a write could damage the file", intake.ErrLocksNotShared)
	errFileInUse = errors.New("another program is always reading or writing the file, " +
		"as a transaction that stays open does")
	errReadOnly = errors.New("the file is on a read-only mount; mount its folder writable, or set remove_rows: false")
)

// Remove deletes rows from the table in short transactions, but only while no other process reads
// the file. A reader might write later in the same transaction, and SQLite would refuse that write
// after outlog's commit.
//
// It returns how many rows it has deleted, and how many from the start of the list it has examined.
func (f *File) Remove(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error) {
	// An empty read checks that the file and its table are still there.
	if _, err := f.Find(ctx, nil); err != nil {
		return 0, 0, err
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.checkMayRemove(); err != nil {
		return 0, 0, err
	}

	err = f.withWriteConnection(context.WithoutCancel(ctx), func() (err error) {
		deleted, examined, err = f.removeInBatches(ctx, rows)
		return err
	})
	f.stampAfterRemoval = f.handles.proof.stamp // This write must not count as the application's.

	switch {
	case isBusy(err):
		err = errFileInUse
	case sqlcode.Of(err) == sqlite3.SQLITE_CONSTRAINT_TRIGGER:
		err = fmt.Errorf("a trigger of the table refuses to delete rows (%w); "+
			"drop the trigger, or set remove_rows: false", err)
	}
	return deleted, examined, err
}

// checkMayRemove returns an error if deleting rows now could corrupt the file or disturb the
// application. `outlog trim` needs only a writable file, because an operator has asked for it.
func (f *File) checkMayRemove() error {
	f.handles.readState() // This records which locks the application holds.
	if f.handles.isReadOnlyMount {
		return errReadOnly
	}
	if !f.opts.Trim {
		err := f.handles.checkMayWrite()
		if errors.Is(err, errNoLockProof) && f.awaitLockProof() {
			err = f.handles.checkMayWrite()
		}
		if err != nil {
			return err
		}
	}

	f.updateAppWriteTime()
	if removalNeedsIdleApp && !f.opts.Trim && !f.isAppIdle() {
		return errFileInUse
	}
	return nil
}

// awaitLockProof watches the next commits of a busy application for a moment, and reports whether
// it has seen a lock. Without WAL or syncs, a commit holds its lock so briefly that checks often miss it.
func (f *File) awaitLockProof() bool {
	h := &f.handles
	isBusyWithLocks := !h.stamp().IsUnchangedFor(fastPollWindow) && time.Since(h.proof.lastLockAt) <= longProofWindow
	if !isBusyWithLocks {
		return false
	}

	for deadline := time.Now().Add(fastPollWindow); time.Now().Before(deadline); {
		select {
		case <-f.subscription.channel():
		case <-time.After(fastPollInterval):
		}
		if h.sawLockWithin(shortProofWindow) {
			return true
		}
	}
	return false
}

// updateAppWriteTime sets f.appWroteAt to the files' modification time, unless the last write was
// outlog's own deletion of rows.
func (f *File) updateAppWriteTime() {
	current := f.handles.stamp()
	if current == f.stampAfterRemoval {
		return // The last write was outlog's own.
	}
	if delaysNotifications && !current.LastWriteTime().After(f.appWroteAt) {
		return // Modification times lag on Windows, and appWroteAt is at least as recent.
	}
	f.appWroteAt = current.LastWriteTime()
}

// removeInBatches deletes rows on the open write connection, with one transaction for each batch.
// If ctx ends, it stops after the current batch.
func (f *File) removeInBatches(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error) {
	remove, err := f.prepareRemoval(ctx)
	if err != nil {
		return 0, 0, err
	}

	failures := 0
	for examined < len(rows) {
		if err := f.handles.checkNotReplaced(); err != nil {
			return deleted, examined, err
		}

		batch := rows[examined:min(examined+removeBatchSize, len(rows))]
		batchDeleted, batchExamined, err := remove(context.WithoutCancel(ctx), batch)
		if err != nil {
			failures++
			isInUse := isBusy(err) || errors.Is(err, errFileInUse)
			shouldRetry := isInUse && failures < maxRemoveFailures && !f.opts.Trim
			if !shouldRetry {
				return deleted, examined, err
			}
			time.Sleep(removeRetryDelay) // Most reads are short.
			continue
		}

		deleted += batchDeleted
		examined += batchExamined
		if err := ctx.Err(); err != nil {
			return deleted, examined, err
		}
	}
	return deleted, examined, nil
}

// removeFunc deletes rows in one transaction. It returns how many rows it has deleted, and how many
// from the start of the list it has examined.
type removeFunc func(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error)

// prepareRemoval configures the connection for deleting, and returns the removeFunc that suits the
// journal mode and the options.
func (f *File) prepareRemoval(ctx context.Context) (removeFunc, error) {
	if err := f.recheckTable(ctx, f.conn); err != nil {
		return nil, err
	}
	f.handles.openSHM() // removeInWALMode detects readers by their locks on the -shm.

	remove := removeFunc(f.removeInRollbackMode)
	busyTimeout := time.Duration(0)
	synchronous := "FULL"
	checkpointPages := 0
	if f.isWAL {
		// The deletion need not be synced, because the intake recognises rows that come back.
		remove, synchronous = f.removeInWALMode, "NORMAL"
	}
	if f.opts.Trim {
		remove, busyTimeout = f.removeAsOrdinaryWriter, trimTimeout
	}
	if f.opts.Trim || f.isAppIdle() { // Otherwise the application's own commits keep the -wal short.
		checkpointPages = defaultAutoCheckpointPages
	}

	pragmas := fmt.Sprintf(`PRAGMA busy_timeout = %d; PRAGMA synchronous = %s; PRAGMA wal_autocheckpoint = %d`,
		busyTimeout.Milliseconds(), synchronous, checkpointPages)
	_, err := f.conn.ExecContext(ctx, pragmas)
	return remove, err
}

func (f *File) isAppIdle() bool { return time.Since(f.appWroteAt).Abs() > appIdleAfter }

// removeInRollbackMode deletes rows from a file with a rollback journal, if no program reads it.
func (f *File) removeInRollbackMode(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error) {
	if f.handles.hasOtherReader() {
		return 0, 0, errFileInUse
	}
	return f.removeInTransaction(ctx, `BEGIN EXCLUSIVE`, rows)
}

// removeAsOrdinaryWriter deletes rows as any other program would, without checking for readers.
func (f *File) removeAsOrdinaryWriter(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error) {
	return f.removeInTransaction(ctx, `BEGIN IMMEDIATE`, rows)
}

// removeInTransaction deletes rows in a transaction that it starts with the statement beginSQL. It
// may handle only rows[:examined], and skips those that are gone or have changed.
func (f *File) removeInTransaction(
	ctx context.Context, beginSQL string, rows []intake.RowRef,
) (deleted, examined int, err error) {
	if _, err := f.conn.ExecContext(ctx, beginSQL); err != nil {
		return 0, 0, err
	}
	defer func() {
		if err != nil {
			_, _ = f.conn.ExecContext(ctx, `ROLLBACK`) // This fails if SQLite has rolled back already.
		}
	}()

	numbers, examined, err := f.selectDeletable(ctx, f.conn, rows)
	if err != nil {
		return 0, 0, err
	}
	if err := f.keepJournal(ctx); err != nil {
		return 0, 0, err
	}

	deleted, err = f.table.deleteRows(ctx, f.conn, numbers)
	if err != nil {
		return 0, 0, err
	}

	if _, err := f.conn.ExecContext(ctx, `COMMIT`); err != nil {
		return 0, 0, err
	}
	return deleted, examined, nil
}

// keepJournal makes the commit truncate the rollback journal instead of deleting it, if the
// application keeps its journal between transactions. On Windows such an application also keeps the
// journal open, so deleting it would fail, and leave the file with an unfinished transaction.
func (f *File) keepJournal(ctx context.Context) error {
	if f.isWAL {
		return nil
	}
	if _, err := os.Stat(f.handles.path + "-journal"); err != nil {
		return nil // The application keeps no journal.
	}

	_, err := f.conn.ExecContext(ctx, `PRAGMA journal_mode = truncate`)
	return err
}

// selectDeletable returns the numbers of the given rows that are still in the table. rows must be
// sorted by number.
//
// A number may belong to another row by now, so selectDeletable reads the rows again. That read is
// limited in size, and the result covers only rows[:examined].
func (f *File) selectDeletable(
	ctx context.Context, q store.Querier, rows []intake.RowRef,
) (numbers []int64, examined int, err error) {
	if err := f.recheckTable(ctx, q); err != nil {
		return nil, 0, err
	}

	lastNumber := rows[len(rows)-1].Number
	currentRows, err := f.table.readRows(ctx, q, rows[0].Number, lastNumber)
	if err != nil {
		return nil, 0, err
	}

	isInTable := make(map[intake.RowRef]bool, len(currentRows))
	size := 0
	for i := range currentRows {
		isInTable[currentRows[i].Ref()] = true
		size += rowSize(&currentRows[i])
	}
	isPartialRead := len(currentRows) >= maxReadRows || size >= maxReadBytes
	if isPartialRead {
		lastNumber = currentRows[len(currentRows)-1].Number
	}

	for _, row := range rows {
		if row.Number > lastNumber {
			break
		}
		examined++
		if isInTable[row] {
			numbers = append(numbers, row.Number)
		}
	}
	if len(numbers) == 0 {
		return nil, examined, nil
	}

	if err := f.table.checkUnreferenced(ctx, q, numbers); err != nil {
		return nil, 0, err
	}
	return numbers, examined, nil
}

// preparer is a connection or a transaction.
type preparer interface {
	PrepareContext(ctx context.Context, query string) (*sql.Stmt, error)
}

// deleteRows deletes the rows with the given numbers, and returns how many it has deleted. It runs one
// statement for each, because SQLite scans for a list if ANALYZE has seen the table nearly empty.
func (t *outboxTable) deleteRows(ctx context.Context, tx preparer, numbers []int64) (deleted int, err error) {
	statement, err := tx.PrepareContext(ctx, `DELETE FROM `+t.quotedName+` WHERE `+t.quotedKey+` = ?`)
	if err != nil {
		return 0, err
	}
	defer statement.Close()

	for _, number := range numbers {
		affected, err := store.Affected(statement.ExecContext(ctx, number))
		if err != nil {
			return 0, err
		}
		deleted += int(affected)
	}
	return deleted, nil
}
