package appfile

import (
	"encoding/binary"
	"os"
)

// Not every SQLite locks its file in the default way: some builds make a directory app.db.lock,
// some take no locks. They do not see outlog's locks, nor outlog theirs, so two writers would
// destroy the file. Nothing in the file says which kind of program uses it. So outlog writes
// only while it has seen that the latest change was made with the default locks, in one of
// three ways:
//
//   - another process held SQLite's write lock;
//   - a commit or a checkpoint went through -shm, which only such programs use;
//   - a closing connection removed -shm.
//
// outlog's own commands do not count. The proof is never stored, because the application may
// have changed by the next start.

// proof is what a File has witnessed.
type proof struct {
	stamp  stamp     // the files were in this state after a change with the default locks
	locked bool      // the write lock was held at the last look
	index  indexHead // when it was last in use
}

// commits is the offset in -shm of the number of commits since it was built.
const commits = 8

// witness reports whether a program with the default locks has written since the last look.
func (h *handles) witness(index indexHead) bool {
	p := &h.proof
	witnessed := p.locked // what that writer did after the last look is its change too
	p.locked = h.writeLocked()
	// A -shm that no connection has open is a leftover, and says nothing about later changes.
	if index != p.index && binary.NativeEndian.Uint32(index[commits:]) > 0 && (h.indexed || !h.connected && h.othersConnected()) {
		p.index, witnessed = index, true
	}
	if (witnessed || p.locked) && h.marked() {
		p.locked = false
		return false
	}
	return witnessed || p.locked
}

// proven reports whether the latest change was made with the default locks.
func (h *handles) proven() bool {
	for range 2 { // a commit may fall between the two halves of a look
		if l := h.look(); h.file != nil && l.stamp == h.proof.stamp {
			return true
		}
	}
	return false
}

// unsafeError says why the file cannot be read right now.
type unsafeError string

func (e unsafeError) Error() string { return string(e) }

const (
	errDotLock unsafeError = "a program has locked it with a .lock directory instead of SQLite's default locks; outlog reads while that directory is gone. " +
		"If the application has crashed, remove the directory and start it again"
	errJournal unsafeError = "it has an unfinished transaction that no process has locked. Either the application has crashed and must open the file first, " +
		"or it is writing without SQLite's default locks"
	errChanged unsafeError = "it changes during each read, and not under SQLite's default locks; outlog reads when the application pauses"
	errLocked  unsafeError = "another program keeps it locked, in a long transaction or with PRAGMA locking_mode = exclusive; end the transaction, or remove that pragma"
)

// foreign returns an error if a program may be writing without the default locks, or has
// crashed while writing.
func (h *handles) foreign() error {
	if info, err := os.Stat(h.path + ".lock"); err == nil && info.IsDir() {
		return errDotLock
	}
	if seesLocks && h.hasJournal() && !h.writeLocked() && h.hasJournal() && !h.writeLocked() {
		return errJournal
	}
	return nil
}

// hasJournal reports whether the rollback journal holds a transaction. A finished one is
// missing or empty, or begins with zeros.
func (h *handles) hasJournal() bool {
	journal, err := os.Open(h.path + "-journal")
	if err != nil {
		return false
	}
	defer journal.Close()
	var first [1]byte
	_, _ = journal.Read(first[:])
	return first[0] != 0
}
