package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/platform"
)

// This file tracks whether writes are failing. Health checks need to know, because a database that
// refuses every write would otherwise just look idle.

const (
	// maxHealthyLockWait is how long BEGIN may wait for the write lock before that is a failure.
	lockedAfter = time.Second

	// writeProbeInterval is how often Run tries a write while writes are failing.
	retryWrite = time.Second

	// callbackFailureTTL is how long a callback's failure is reported if it does not recur.
	forgetFailed = time.Minute
)

// failureTracker records the writes that have failed, and have not succeeded since.
type failures struct {
	mu sync.Mutex

	// byCallback has one entry for each callbackKey, because one callback may always fail while
	// all others succeed.
	by map[uintptr]failure

	// beginStartedAt is zero unless a BEGIN statement is running.
	began time.Time
}

// txFailureKey is the key for a failed BEGIN or COMMIT, which belongs to no single callback.
const forAll = 0

// writeFailure is a series of consecutive failures. err is the latest error.
type failure struct {
	since, last time.Time
	err         error
}

// setBeginStartedAt records when BEGIN has started. Pass the zero time when BEGIN has returned.
func (f *failures) begin(at time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.began = at
}

// record records a failed write. key is a callbackKey, or txFailureKey.
func (f *failures) add(key uintptr, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	now := time.Now()
	since := now
	if old, ok := f.by[key]; ok {
		since = old.since
	}
	f.by[key] = failure{since: since, last: now, err: err}
}

// recordSuccess clears the failures of the callbacks in a committed group, and of BEGIN and COMMIT.
func (f *failures) committed(group []*call) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.by) == 0 {
		return
	}

	delete(f.by, forAll)
	for _, c := range group {
		delete(f.by, callbackKey(c.fn))
	}
}

// oldest returns the failure that has lasted longest, or the zero value if there is none. It also
// removes expired failures.
func (f *failures) oldest() (oldest failure) {
	f.mu.Lock()
	defer f.mu.Unlock()

	now := time.Now()
	isLockedOut := !f.began.IsZero() && now.Sub(f.began) > lockedAfter
	if isLockedOut {
		oldest = failure{since: f.began, last: now, err: ErrLocked}
	}

	for key, one := range f.by {
		isExpired := key != forAll && now.Sub(one.last) > forgetFailed
		if isExpired {
			delete(f.by, key)
			continue
		}

		isFirst := oldest.err == nil
		if isFirst || one.since.Before(oldest.since) {
			oldest = one
		}
	}
	return oldest
}

// Trouble reports whether writes are failing. It returns the time when the failures
// began, and their error. err is nil while writes succeed.
//
// While writes fail, DB.Run tries a write every second. The next successful write clears
// the error. If only one Update callback fails, the error stays until that callback
// succeeds or has not failed for a minute.
//
// The error matches ErrUnavailable. It is ErrLocked if another connection has held the
// write lock for more than a second, and otherwise ErrReplaced, ErrNotSynced or an error
// of SQLite (see IsFull and IsReadOnly). Use Holder to find a callback that blocks other
// writers.
func (db *DB) Trouble() (since time.Time, err error) {
	if f := db.writer.refusal.Load(); f != nil {
		return f.since, f.err
	}

	f := db.writer.failures.oldest()
	if errors.Is(f.err, ErrLocked) {
		return f.since, db.addLockOwner(f.err)
	}
	return f.since, f.err
}

// addLockOwner adds the process that holds the write lock to err, if the system reports it.
func (db *DB) addLockOwner(err error) error {
	switch pid := platform.WritingProcess(db.opts.Path); pid {
	case 0:
		return err
	case os.Getpid():
		return fmt.Errorf("%w: a connection of this program, whose transaction does not end", err)
	default:
		return fmt.Errorf("%w: process %d, whose transaction does not end", err, pid)
	}
}

// probeWrite tests whether the database can be written. It changes a value and changes it back,
// because an UPDATE that changes nothing would not reach the disk.
func writeNothing(tx *Tx) error {
	for _, by := range []int{1, -1} {
		_, err := tx.ExecContext(context.Background(), `UPDATE outlog_meta SET created_at = created_at + ?`, by)
		if err != nil {
			return err
		}
	}
	return nil
}

// explainBusy turns an SQLITE_BUSY from BEGIN into ErrLocked or ErrNested. Other errors are unchanged.
func explainBusy(err error) error {
	if primaryCode(err) != sqlite3.SQLITE_BUSY {
		return err
	}
	if insideUpdate() { // The caller is in a callback of another DB that has the same file open.
		return ErrNested
	}
	return fmt.Errorf("%w: %w", ErrLocked, err)
}
