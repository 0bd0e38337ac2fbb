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
	"outlog/internal/base/sqlcode"
)

// Whether writes succeed now. Health needs this: while the database refuses every write, no
// event moves, and it looks idle.

const (
	lockedAfter  = time.Second // waiting longer than this for the file's write lock is a failure
	retryWrite   = time.Second // how often a write is tried while writes fail
	forgetFailed = time.Minute // a callback that has not failed again for this long is forgotten
)

// failures are the writes that failed and have not succeeded since.
type failures struct {
	mu sync.Mutex
	// by holds a failure per callback, because one statement may always fail while
	// all others succeed.
	by    map[uintptr]failure
	began time.Time // when the BEGIN under way was sent, zero if there is none
}

// forAll is the key of a failed BEGIN or COMMIT, which is no single callback's.
const forAll = 0

type failure struct {
	since, last time.Time
	err         error
}

// begin notes when a BEGIN is sent, and the zero time when it is answered.
func (f *failures) begin(at time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.began = at
}

// add notes a failed write.
func (f *failures) add(key uintptr, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	since := now
	if old, ok := f.by[key]; ok {
		since = old.since
	}
	f.by[key] = failure{since, now, err}
}

// committed forgets the failures of callbacks that a commit shows to work again.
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

// oldest returns the failure that has lasted longest; its err is nil if there is none.
func (f *failures) oldest() (oldest failure) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	if !f.began.IsZero() && now.Sub(f.began) > lockedAfter {
		oldest = failure{f.began, now, ErrLocked}
	}
	for key, one := range f.by {
		if key != forAll && now.Sub(one.last) > forgetFailed {
			delete(f.by, key)
		} else if oldest.err == nil || one.since.Before(oldest.since) {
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
		switch pid := platform.WritingProcess(db.opts.Path); pid {
		case 0:
		case os.Getpid():
			f.err = fmt.Errorf("%w: one of this program, whose transaction does not end", f.err)
		default:
			f.err = fmt.Errorf("%w: process %d, whose transaction does not end", f.err, pid)
		}
	}
	return f.since, f.err
}

// writeNothing writes a page and leaves its content as it was. One UPDATE that
// changes nothing would not reach the disk.
func writeNothing(tx *Tx) error {
	for _, by := range []int{1, -1} {
		if _, err := tx.ExecContext(context.Background(), `UPDATE outlog_meta SET created_at = created_at + ?`, by); err != nil {
			return err
		}
	}
	return nil
}

// explainBusy adds to the error of a BEGIN that has waited for BusyTimeout what it waited for.
func explainBusy(err error) error {
	switch {
	case sqlcode.Of(err)&0xff != sqlite3.SQLITE_BUSY:
		return err
	case insideUpdate(): // of another DB on the same file
		return ErrNested
	}
	return fmt.Errorf("%w: %w", ErrLocked, err)
}
