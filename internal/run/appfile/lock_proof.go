package appfile

import (
	"os"
	"time"

	"outlog/internal/base/sqlitefile"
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
// The proof ends if the database file itself changes while it has a -wal and no connection. A
// backup may have been copied over the file, and the old -wal must not be checkpointed into it.
//
// outlog's own commands and its replica do not count. The proof is never stored, because the application may
// have changed by the next start.

// The bytes of the database file that SQLite locks. In rollback mode, a writer locks the reserved
// byte when it begins, and the whole range to commit. Readers share a lock on the last 510 bytes.
const (
	reservedByte     = sqlitefile.LockRangeStart + 1
	sharedRangeStart = reservedByte + 1
	sharedRangeSize  = 510
)

// The bytes of the -shm that SQLite locks.
const (
	walWriteLockStart  = 120
	walWriteLockSize   = 2 // One byte is for writing, and one for checkpointing.
	readMarksStart     = 123
	readMarkCount      = 5   // Each read transaction locks one of the read marks.
	connectionLockByte = 128 // Each connection locks this byte for as long as it is open.
)

// A lock proves something about a change only if it was seen at most this long before the change.
// longProofWindow applies only where the system shows that no program has the -wal open without a
// lock. It covers applications that open the file for each request.
const (
	shortProofWindow = 20 * time.Millisecond
	longProofWindow  = 2 * time.Second
)

// lockProof is the evidence that the application uses the same locks as outlog.
type lockProof struct {
	stamp          sqlitefile.Stamp // The files at the last check.
	sawLock        bool             // A lock was seen before the latest change.
	lockAge        time.Duration    // How long before that change the lock was seen.
	lastLockAt     time.Time        // When another process last held a lock.
	wasWriteLocked bool             // Another process held the write lock at the last check.
}

// holdsWithin reports whether a lock was seen at most d before the latest known change.
func (p *lockProof) holdsWithin(d time.Duration) bool { return p.sawLock && p.lockAge <= d }

// updateProof updates the lock proof, and returns the files' current sizes and modification times.
// If the files have changed since the last call, it records whether another program held one of
// SQLite's locks before that change, and how long before.
func (h *fileHandles) updateProof() sqlitefile.Stamp {
	if !h.canObserveLocks() {
		// outlog's own connection hides other locks. A later call examines the files' changes.
		return h.stamp()
	}

	proof, now := &h.proof, time.Now()
	isWriteLocked := h.isWriteLocked()
	isLocked := isWriteLocked || h.hasOtherConnection()
	if isLocked && h.isTrimRunning() { // The locks may be those of `outlog trim`.
		isWriteLocked, isLocked = false, false
		proof.wasWriteLocked = false
	}
	if isLocked {
		proof.lastLockAt = now
	}

	// Read the stamp after checking the locks, so that it includes the lock holder's changes.
	stamp := h.stamp()
	databaseFileChanged := stamp.Size != proof.stamp.Size || stamp.ModTime != proof.stamp.ModTime
	switch {
	case databaseFileChanged && stamp.WALSize > 0 && !isLocked:
		// The database file has changed while no program was connected, so no WAL checkpoint explains
		// that. A backup may have been copied over the file.
		proof.sawLock = false
	case isWriteLocked || proof.wasWriteLocked:
		// A writer that held the lock at the last check also accounts for the changes since.
		proof.sawLock, proof.lockAge = true, 0
	case stamp != proof.stamp:
		// In WAL mode, any recent lock counts. The caller decides how recent it must be.
		proof.sawLock = !proof.lastLockAt.IsZero() && h.isWAL()
		proof.lockAge = now.Sub(proof.lastLockAt)
	}

	proof.stamp, proof.wasWriteLocked = stamp, isWriteLocked
	return stamp
}

// sawLockWithin reports whether another program was seen holding one of SQLite's locks at most d
// before the latest change to the files. If so, that change was probably made under the lock.
func (h *fileHandles) sawLockWithin(d time.Duration) bool {
	// It tries twice, because a commit may fall between checking the locks and reading the stamp.
	for range 2 {
		h.readState()
		if h.file != nil && h.proof.holdsWithin(d) {
			return true
		}
	}
	return false
}

// checkMayWrite returns an error unless outlog and the application see each other's locks. If they
// do not, as with an application in a virtual machine, a write could corrupt the file. The evidence
// is that outlog saw the application hold a lock shortly before the latest change to the files.
//
// outlog's own connection must be closed.
func (h *fileHandles) checkMayWrite() error {
	isOpenWithoutLock, isCertain := h.isWALOpenWithoutLock()
	if isOpenWithoutLock {
		return errOpenWithoutLock
	}

	if h.sawLockWithin(shortProofWindow) {
		return nil
	}

	// Polls miss some brief locks. So an older sighting is enough, if the operating system has
	// confirmed above that no program has the -wal open without a lock.
	if isCertain && h.sawLockWithin(longProofWindow) {
		return nil
	}
	return errNoLockProof
}

// isWALOpenWithoutLock detects a program whose locks outlog cannot see: it has the -wal open, yet
// no connection's lock is visible. isCertain is false if the operating system cannot tell whether
// the -wal is open.
func (h *fileHandles) isWALOpenWithoutLock() (isOpen, isCertain bool) {
	const attempts = 5 // A connection may open or close between the two checks.
	for range attempts {
		if h.hasOtherConnection() {
			return false, true
		}

		// The replica has the -wal open itself. It has made this check before, in CheckShared.
		if isOpen, isCertain = sqlitefile.IsOpenAnywhere(h.path + "-wal"); !isOpen || h.isReplicated() {
			return false, isCertain
		}
		time.Sleep(time.Millisecond)
	}
	return true, true
}

// unsafeReadError says why the file cannot be read right now.
type unsafeReadError string

func (e unsafeReadError) Error() string { return string(e) }

const (
	errDotLock unsafeReadError = "a program has locked it with a .lock directory instead of SQLite's default locks; " +
		"outlog reads while that directory is gone. " +
		"If the application has crashed, remove the directory and start it again"
	errHotJournal unsafeReadError = "it has an unfinished transaction that no process has locked. " +
		"Either the application has crashed and must open the file first, " +
		"or it is writing without SQLite's default locks"
	errChanged unsafeReadError = "it changes during each read, and not under SQLite's default locks; " +
		"outlog reads when the application pauses"
	errReplaced        unsafeReadError = "it or its -shm was replaced while outlog had it open"
	errCannotCreateSHM unsafeReadError = "it is on a read-only mount, " +
		"where SQLite cannot create the -shm that its -wal needs; " +
		"start the application, or mount the folder writable"
	errNoSpace unsafeReadError = "its disk is full, and SQLite needs space there for the -shm; " +
		"free some space on the application's volume"
	errLocked unsafeReadError = "another program keeps it locked, " +
		"in a long transaction or with PRAGMA locking_mode = exclusive; end the transaction, or remove that pragma"
)

// checkForeignWriter returns an error if a program may be writing without SQLite's default locks,
// or has crashed while writing. The signs are the .lock directory that some builds of SQLite use,
// and a rollback journal with a transaction for which no process holds the write lock.
func (h *fileHandles) checkForeignWriter() error {
	if isDirectory(h.path + ".lock") {
		return errDotLock
	}

	// It checks twice, because a transaction may end between reading the journal and the lock.
	for range 2 {
		if !h.hasJournal() || h.isWriteLocked() {
			return nil
		}
	}
	return errHotJournal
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
func (h *fileHandles) hasJournal() bool { return h.journalHeader()[0] != 0 }

const journalHeaderSize = 28

// journalHeader returns the header of the rollback journal, or zeros. SQLite writes most of the
// header at a transaction's first write, but its first bytes only before it changes the database.
func (h *fileHandles) journalHeader() (header [journalHeaderSize]byte) {
	if journal, err := os.Open(h.path + "-journal"); err == nil {
		_, _ = journal.Read(header[:])
		_ = journal.Close()
	}
	return header
}
