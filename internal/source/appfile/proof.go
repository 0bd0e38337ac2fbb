package appfile

import (
	"os"
	"time"
)

// Not every program shares SQLite's locks with outlog: some builds make a directory app.db.lock,
// some take no locks, and the locks of a program in a virtual machine stay inside it. Two writers
// that do not see each other's locks destroy the file, and nothing in the file says which kind of
// program uses it. So outlog writes only with a lock proof: it has seen another process's lock
// together with the latest change. Which lock counts depends on the journal mode:
//
//   - with a rollback journal, the write lock;
//   - with a write-ahead log, also the lock that a connection holds for as long as it is open.
//
// An application that opens the file for each request holds that lock for about a millisecond, so
// outlog misses the lock for some of its changes. The proof survives such a change if a lock was
// seen shortly before, and no program has the -wal open without a lock.
//
// The proof ends if the database file itself changes while it has a -wal and no connection. A backup
// may have been copied over the file, and the old -wal must not be checkpointed into it.
//
// outlog's own commands do not count. The proof is never stored, because the application may
// have changed by the next start.

// The bytes of the database file that SQLite locks. In rollback mode, a writer locks the reserved
// byte when it begins, and the whole range to commit. Readers share a lock on the last 510 bytes.
const (
	lockBytes     = 0x40000000
	lockByteCount = 512
	reservedByte  = lockBytes + 1
	shared        = reservedByte + 1
	sharedCount   = 510
)

// The bytes of the -shm that SQLite locks.
const (
	writing       = 120
	writingCount  = 2 // One byte is for writing, and one for checkpointing.
	readMarks     = 123
	readMarkCount = 5   // Each read transaction locks one of the read marks.
	connected     = 128 // Each connection locks this byte for as long as it is open.
)

// A lock proves something about a change only if it was seen at most this long before the change.
// burstWindow applies only where the system shows that no program has the -wal open without a lock.
const (
	sameRequest = 20 * time.Millisecond
	sameBurst   = 2 * time.Second
)

// lockProof is the evidence that the application uses the same locks as outlog.
type proof struct {
	stamp   stamp         // The files at the last check.
	known   bool          // A lock was seen before the latest change.
	gap     time.Duration // How long before that change the lock was seen.
	lockAt  time.Time     // When another process last held a lock.
	writing bool          // Another process held the write lock at the last check.
}

// holdsWithin reports whether a lock was seen at most d before the latest known change.
func (p *proof) within(d time.Duration) bool { return p.known && p.gap <= d }

// updateProof checks the locks of other processes, and records whether they account for any change
// since the last check. It returns the current stamp of the files.
func (h *handles) noteOtherLocks() stamp {
	if !h.seesLocks() { // The first check after the connection has closed will cover these changes.
		return h.stamp()
	}

	p, now := &h.proof, time.Now()
	writing := h.writeLocked()
	locked := writing || h.othersConnected()
	if locked && h.marked() { // The locks may be those of `outlog trim`.
		writing, locked = false, false
		p.writing = false
	}
	if locked {
		p.lockAt = now
	}

	// The stamp is read after the locks, so that it includes a change that was made under them.
	s := h.stamp()
	fileChanged := s.size != p.stamp.size || s.modified != p.stamp.modified
	switch {
	case fileChanged && s.walSize > 0 && !locked:
		// A backup may have been copied over the file.
		p.known = false
	case writing || p.writing:
		// A writer that held the lock at the last check also accounts for the changes since.
		p.known, p.gap = true, 0
	case s != p.stamp:
		p.known = !p.lockAt.IsZero() && h.isWAL()
		p.gap = now.Sub(p.lockAt)
	}

	p.stamp, p.writing = s, writing
	return s
}

// sawLockWithin updates the proof, and reports whether a lock was seen at most d before the latest
// change.
func (h *handles) lockedWithin(d time.Duration) bool {
	// It tries twice, because a commit may fall between checking the locks and reading the stamp.
	for range 2 {
		h.look()
		if h.file != nil && h.proof.within(d) {
			return true
		}
	}
	return false
}

// checkMayWrite returns an error unless the lock proof allows outlog to write. outlog's own
// connection must be closed.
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

// isWALOpenWithoutLock reports whether a program has the -wal open although no process holds a lock.
// isCertain is false if the system cannot tell.
func (h *handles) openWithoutLock() (is, sure bool) {
	const attempts = 5 // A connection may open or close between the two checks.
	for range attempts {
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
	errDotLock unsafeError = "a program has locked it with a .lock directory instead of SQLite's default locks; " +
		"outlog reads while that directory is gone. " +
		"If the application has crashed, remove the directory and start it again"
	errJournal unsafeError = "it has an unfinished transaction that no process has locked. " +
		"Either the application has crashed and must open the file first, " +
		"or it is writing without SQLite's default locks"
	errChanged unsafeError = "it changes during each read, and not under SQLite's default locks; " +
		"outlog reads when the application pauses"
	errReplaced unsafeError = "it or its -shm was replaced while outlog had it open"
	errNoIndex  unsafeError = "it is on a read-only mount, where SQLite cannot create the -shm that its -wal needs; " +
		"start the application, or mount the folder writable"
	errLocked unsafeError = "another program keeps it locked, " +
		"in a long transaction or with PRAGMA locking_mode = exclusive; end the transaction, or remove that pragma"
)

// checkForeignWriter returns an error if a program may be writing without the default locks, or has
// crashed while writing.
func (h *handles) checkForeignWriter() error {
	if isDirectory(h.path + ".lock") {
		return errDotLock
	}

	// It checks twice, because a transaction may end between reading the journal and the lock.
	for range 2 {
		if !h.hasJournal() || h.writeLocked() {
			return nil
		}
	}
	return errJournal
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	return info.IsDir()
}

// hasJournal reports whether the rollback journal holds a transaction. After a transaction, the
// journal is missing or empty, or begins with zeros.
func (h *handles) hasJournal() bool { return h.journalHeader()[0] != 0 }

const journalHeaderSize = 28

// journalHeader returns the header of the rollback journal, or zeros. SQLite writes most of the
// header at a transaction's first write, but its first bytes only before it changes the database.
func (h *handles) journalHeader() (header [journalHeaderSize]byte) {
	if journal, err := os.Open(h.path + "-journal"); err == nil {
		_, _ = journal.Read(header[:])
		_ = journal.Close()
	}
	return header
}
