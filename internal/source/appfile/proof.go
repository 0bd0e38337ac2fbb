package appfile

import (
	"os"
	"time"
)

// Not every program shares SQLite's locks with outlog: some builds make a directory app.db.lock,
// some take no locks, and the locks of a program in a virtual machine stay inside it. Two writers
// that do not see each other's locks destroy the file, and nothing in the file says which kind of
// program uses it. So outlog writes only if it has seen another process's lock together with the
// latest change. Which lock counts depends on the journal:
//
//   - with a rollback journal, the write lock;
//   - with a write-ahead log, also the lock that a connection holds for as long as it is open.
//
// An application that opens the file for each request holds that lock for about a millisecond, so
// outlog misses some of its changes. Such a change counts if a lock was seen shortly before, and no
// program has the -wal open without a lock.
//
// A change of the file itself that leaves a -wal behind, and no connection, ends the proof: a backup
// may have been copied over the file, and that -wal must not be moved into it.
//
// outlog's own commands do not count. The proof is never stored, because the application may
// have changed by the next start.

// Bytes of the database file that SQLite locks. A writer with a rollback journal locks the second,
// reserved byte when it begins, and all of them to commit. Readers share the lock on the last 510.
const lockBytes, lockByteCount, shared, sharedCount = 0x40000000, 512, lockBytes + 2, 510

// Bytes of -shm that SQLite locks: two to write and to checkpoint, five read marks to read, and
// one for as long as a connection is open.
const writing, writingCount, readMarks, readMarkCount, connected = 120, 2, 123, 5, 128

// How long before a change a lock may have been seen. The longer time applies only where the system
// shows that no program has the -wal open without a lock.
const (
	sameRequest = 20 * time.Millisecond
	sameBurst   = 2 * time.Second
)

// proof is what a File has witnessed.
type proof struct {
	stamp   stamp         // the files at the last look
	known   bool          // a lock was seen before they got into that state,
	gap     time.Duration // so long before
	lockAt  time.Time     // when another process last held a lock
	writing bool          // the write lock was held at the last look
}

// within reports whether a lock was seen at most d before the latest change that a look has found.
func (p *proof) within(d time.Duration) bool { return p.known && p.gap <= d }

// noteOtherLocks notes the locks of other processes, and returns the state of the files.
func (h *handles) noteOtherLocks() stamp {
	if !h.seesLocks() { // the first look after the connection has closed judges the changes until then
		return h.stamp()
	}
	p, now := &h.proof, time.Now()
	writing := h.writeLocked()
	locked := writing || h.othersConnected()
	if locked && h.marked() {
		writing, locked = false, false
		p.writing = false
	}
	if locked {
		p.lockAt = now
	}
	s := h.stamp() // after the locks, so that it includes the change that was made under them
	fileChanged := s.size != p.stamp.size || s.modified != p.stamp.modified
	switch {
	case fileChanged && s.walSize > 0 && !locked:
		p.known = false
	case writing || p.writing: // what that writer did after the last look is its change too
		p.known, p.gap = true, 0
	case s != p.stamp:
		p.known, p.gap = !p.lockAt.IsZero() && h.isWAL(), now.Sub(p.lockAt)
	}
	p.stamp, p.writing = s, writing
	return s
}

// lockedWithin reports whether a lock was seen at most d before the latest change.
func (h *handles) lockedWithin(d time.Duration) bool {
	for range 2 { // a commit may fall between the two halves of a look
		h.look()
		if h.file != nil && h.proof.within(d) {
			return true
		}
	}
	return false
}

// whyNotWritable returns why outlog may not write, or nil if it may. The connection must be closed.
func (h *handles) whyNotWritable() error {
	unlocked, sure := h.openWithoutLock()
	switch {
	case unlocked:
		return errUnlocked
	case h.lockedWithin(sameRequest), sure && h.lockedWithin(sameBurst):
		return nil
	}
	return errUnproven
}

// openWithoutLock reports whether a program has the -wal open although no process holds a lock.
// sure is false if the system does not say.
func (h *handles) openWithoutLock() (is, sure bool) {
	for range 5 { // a connection may open or close between the two checks
		if h.othersConnected() {
			return false, true
		}
		if is, sure = isOpen(h.path + "-wal"); !is {
			return false, sure
		}
		time.Sleep(time.Millisecond)
	}
	return true, true
}

// unsafeError says why the file cannot be read right now.
type unsafeError string

func (e unsafeError) Error() string { return string(e) }

const (
	errDotLock unsafeError = "a program has locked it with a .lock directory instead of SQLite's default locks; outlog reads while that directory is gone. " +
		"If the application has crashed, remove the directory and start it again"
	errJournal unsafeError = "it has an unfinished transaction that no process has locked. Either the application has crashed and must open the file first, " +
		"or it is writing without SQLite's default locks"
	errChanged  unsafeError = "it changes during each read, and not under SQLite's default locks; outlog reads when the application pauses"
	errReplaced unsafeError = "it or its -shm was replaced while outlog had it open"
	errNoIndex  unsafeError = "it is on a read-only mount, where SQLite cannot create the -shm that its -wal needs; start the application, or mount the folder writable"
	errLocked   unsafeError = "another program keeps it locked, in a long transaction or with PRAGMA locking_mode = exclusive; end the transaction, or remove that pragma"
)

// checkForeignWriter returns an error if a program may be writing without the default locks, or has
// crashed while writing.
func (h *handles) checkForeignWriter() error {
	if info, err := os.Stat(h.path + ".lock"); err == nil && info.IsDir() {
		return errDotLock
	}
	if h.hasJournal() && !h.writeLocked() && h.hasJournal() && !h.writeLocked() {
		return errJournal
	}
	return nil
}

// hasJournal reports whether the rollback journal holds a transaction. A finished one is
// missing or empty, or begins with zeros.
func (h *handles) hasJournal() bool { return h.journalHeader()[0] != 0 }

// journalHeader returns the header of the rollback journal, or zeros. SQLite writes its first bytes
// before it changes the file, and the others at a transaction's first write.
func (h *handles) journalHeader() (header [28]byte) {
	if journal, err := os.Open(h.path + "-journal"); err == nil {
		_, _ = journal.Read(header[:])
		_ = journal.Close()
	}
	return header
}
