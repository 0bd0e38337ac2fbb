//go:build unix

package appfile

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/run/intake"
)

// syncAccess is the flag with which a file must be opened to sync it.
const syncAccess = os.O_RDONLY

// removalNeedsIdleApp is false, because a removal can keep new readers out on these systems.
const removalNeedsIdleApp = false

// handle is a descriptor of one of the application's files. It stays open between reads.
type handle = os.File

// statIdentity returns file information that os.SameFile can compare.
func statIdentity(path string) (os.FileInfo, error) { return os.Stat(path) }

func openHandle(path string, access int) (*handle, error) { return os.OpenFile(path, access, 0) }

func syncHandle(h *handle) error { return syncCalls.data(h) }

// setOFDLock and getOFDLock are F_OFD_SETLK and F_OFD_GETLK, which package unix defines only for
// Linux. Such a lock belongs to one open file, so it survives when SQLite releases its own locks.
var setOFDLock, getOFDLock = func() (int, int) {
	if runtime.GOOS == "linux" {
		return 37, 36
	}
	return 90, 92 // These are the values of macOS. Other systems refuse them.
}()

// claimByte is the byte that an outlog process locks to claim the file, far above the
// bytes that SQLite locks. The lock goes with the file, whatever path leads to it, and
// the kernel releases it when the process ends.
const claimByte = 0x7fffffff_00000000

// openClaimed opens the file and locks out other outlog processes.
func openClaimed(path string, access int) (*os.File, error) {
	f, err := os.OpenFile(path, access, 0)
	if err != nil {
		return nil, err
	}

	lock := sqlitefile.ByteRangeLock(unix.F_WRLCK, claimByte, 1)
	if access == os.O_RDONLY {
		lock.Type = unix.F_RDLCK // A read-only descriptor cannot take an exclusive lock.
	}
	err = unix.FcntlFlock(f.Fd(), setOFDLock, lock)

	// Two shared locks do not conflict, so check for another holder even after a success.
	isRefused := errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES)
	if isRefused || sqlitefile.HasConflictingLock(f, getOFDLock, unix.F_WRLCK, claimByte, 1) {
		unlockAndClose(f)
		return nil, ownedError(path)
	}
	return f, nil // On a system without OFD locks, every process may read.
}

// trimMarkerByte is the byte that `outlog trim` locks, so that the service does not mistake the
// command's SQLite locks for those of the application.
const trimMarkerByte = claimByte + 1

// openForTrim opens the file for `outlog trim`, without locking out the running service. It locks a
// marker byte, so that the service does not mistake the command's SQLite locks for the
// application's.
func openForTrim(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}

	// On a system without OFD locks, the command runs without a marker.
	_ = unix.FcntlFlock(f.Fd(), setOFDLock, sqlitefile.ByteRangeLock(unix.F_RDLCK, trimMarkerByte, 1))
	return f, nil
}

// unlockAndClose releases the claim or the trim marker, and closes the file. Closing alone is not
// enough, because a child process shares the descriptor and its locks between fork and exec.
func unlockAndClose(f *os.File) {
	_ = unix.FcntlFlock(f.Fd(), setOFDLock, sqlitefile.ByteRangeLock(unix.F_UNLCK, claimByte, trimMarkerByte-claimByte+1))
	platform.CloseDatabaseFile(f.Name(), f)
}

// isTrimRunning reports whether `outlog trim` has the file open.
func (h *fileHandles) isTrimRunning() bool {
	return sqlitefile.HasConflictingLock(h.file, getOFDLock, unix.F_WRLCK, trimMarkerByte, 1)
}

// isWriteLocked reports whether another connection is writing with SQLite's default locks.
func (h *fileHandles) isWriteLocked() bool {
	isAnyLocked := func() bool {
		return sqlitefile.HasConflictingLock(h.file, sqlitefile.GetLock, unix.F_RDLCK, sqlitefile.LockRangeStart, sqlitefile.LockRangeSize) ||
			sqlitefile.HasConflictingLock(h.shm, sqlitefile.GetLock, unix.F_RDLCK, walWriteLockStart, walWriteLockSize)
	}
	return h.ignoringReplica(isAnyLocked, func() bool {
		return sqlitefile.HasConflictingLock(h.shm, unix.F_GETLK, unix.F_RDLCK, walWriteLockStart, walWriteLockSize)
	})
}

// ignoringReplica returns the result of inAnyProcess, unless the replica has the file open, whose locks that would
// count as the application's. It then returns that of inOtherProcess.
func (h *fileHandles) ignoringReplica(inAnyProcess, inOtherProcess func() bool) bool {
	if h.isReplicated() {
		return inOtherProcess()
	}
	if !inAnyProcess() {
		return false
	}
	return !h.isReplicated() || inOtherProcess() // The replica may have opened the file meanwhile.
}

// isWALWriteLocked reports whether another connection has a write transaction open in WAL mode.
func (h *fileHandles) isWALWriteLocked() bool {
	return sqlitefile.HasConflictingLock(h.shm, sqlitefile.GetLock, unix.F_RDLCK, walWriteLockStart, 1)
}

// canObserveLocks reports whether other programs' locks can be distinguished from outlog's own.
func (h *fileHandles) canObserveLocks() bool { return true }

// hasOtherConnection reports whether another program has the file open in WAL mode, where every
// connection holds a lock until it closes. It uses the -shm that openSHM has opened last.
func (h *fileHandles) hasOtherConnection() bool {
	if h.isConnected {
		return h.isOpenInOtherProcess()
	}
	isAnyLocked := func() bool {
		return sqlitefile.HasConflictingLock(h.file, sqlitefile.GetLock, unix.F_WRLCK, sqlitefile.LockRangeStart, sqlitefile.LockRangeSize)
	}
	return h.ignoringReplica(isAnyLocked, h.isOpenInOtherProcess)
}

// isOpenInOtherProcess is like hasOtherConnection, but ignores all connections of this process, as F_GETLK does.
func (h *fileHandles) isOpenInOtherProcess() bool {
	return sqlitefile.HasConflictingLock(h.shm, unix.F_GETLK, unix.F_WRLCK, connectionLockByte, 1)
}

// hasClosingConnection reports whether another connection has the whole file locked. In WAL mode,
// the last connection does that while it closes.
func (h *fileHandles) hasClosingConnection() bool {
	return sqlitefile.HasConflictingLock(h.file, sqlitefile.GetLock, unix.F_RDLCK, sharedRangeStart, sharedRangeSize)
}

// hasOtherReader reports whether another program reads a file in rollback mode. outlog's own
// connection must not be reading.
func (h *fileHandles) hasOtherReader() bool {
	return sqlitefile.HasConflictingLock(h.file, sqlitefile.GetLock, unix.F_WRLCK, sharedRangeStart, sharedRangeSize)
}

// removeInWALMode deletes rows from a file in WAL mode while it keeps other readers out. Otherwise
// the deletion would fail a transaction of the application that reads first and then writes.
//
// Each reader must lock one of the read marks in the -shm. removeInWALMode locks all read marks.
// That fails if another process is reading, and makes new readers wait even without a busy timeout.
func (f *File) removeInWALMode(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error) {
	// Unlocking the read marks would also release those of this process's other connections.
	isSole := platform.WhileSoleConnection(f.handles.path, func() {
		deleted, examined, err = f.removeWithReadersBlocked(ctx, rows)
	})
	if !isSole {
		return 0, 0, errFileInUse
	}
	return deleted, examined, err
}

func (f *File) removeWithReadersBlocked(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error) {
	if !f.handles.findKeptMarks() {
		return 0, 0, errFileInUse
	}

	tx, err := f.conn.BeginTx(ctx, nil)
	if err != nil {
		return 0, 0, err
	}
	defer tx.Rollback()

	// This reads first, so outlog's own connection has its read mark before blockReaders runs.
	numbers, examined, err := f.selectDeletable(ctx, tx, rows)
	if err != nil {
		return 0, examined, err
	}
	if len(numbers) == 0 {
		return 0, examined, nil
	}

	if !f.handles.blockReaders() {
		return 0, 0, errFileInUse
	}
	defer f.handles.unblockReaders()

	// outlog's commit may let readers in for a moment. Accept that risk for an idle application, which
	// is unlikely to begin a read. Its rows would otherwise stay until it writes again.
	if f.handles.commitMayUnblockReaders() && !f.isAppIdle() {
		return 0, 0, errFileInUse
	}

	deleted, err = f.table.deleteRows(ctx, tx, numbers)
	if err != nil {
		return 0, 0, errors.Join(err, tx.Rollback())
	}
	return deleted, examined, tx.Commit()
}

// The offsets of 32-bit counters in the -shm.
const (
	frameCountOffset        = 16
	checkpointedCountOffset = 96
	readMarksOffset         = 100
)

// blockReaders locks the read marks, and reports false if another process holds one. These locks belong to the
// process, so the read mark of outlog's own connection does not conflict.
//
// A Litestream process always holds a mark, so next to it one old mark is accepted: a read of an older commit cannot become a
// write. A second old mark is refused, because a reader of the latest commit shares an old mark if none is free.
// Such a reader goes unnoticed if it shares Litestream's mark and outlasts all other readers.
func (h *fileHandles) blockReaders() bool {
	if h.shm == nil {
		return false
	}

	mayShareMark := platform.Exists(platform.LitestreamFolder(h.path))
	for mark := range int64(readMarkCount) {
		if h.lockReadMark(mark, unix.F_WRLCK) {
			continue
		}
		if !mayShareMark || !h.shareOldReadMark(mark) {
			h.unblockReaders()
			return false
		}
		mayShareMark = false
	}
	return true
}

func (h *fileHandles) lockReadMark(mark int64, lockType int16) bool {
	return unix.FcntlFlock(h.shm.Fd(), unix.F_SETLK, sqlitefile.ByteRangeLock(lockType, readMarksStart+mark, 1)) == nil
}

// shareOldReadMark takes a shared lock on a read mark, and reports whether the mark is before the latest commit.
// The lock keeps a new reader from moving the mark, and fails if a reader is about to.
func (h *fileHandles) shareOldReadMark(mark int64) bool {
	if !h.lockReadMark(mark, unix.F_RDLCK) {
		return false
	}

	var header [readMarksOffset + 4*readMarkCount]byte
	if _, err := h.shm.ReadAt(header[:], 0); err != nil {
		return false
	}

	offset := readMarksOffset + 4*mark
	if mark == 0 { // Its holders read only checkpointed frames.
		offset = checkpointedCountOffset
	}
	return binary.NativeEndian.Uint32(header[offset:]) < binary.NativeEndian.Uint32(header[frameCountOffset:])
}

// commitMayUnblockReaders reports whether outlog's next commit could let another process begin a
// read in spite of blockReaders. If all frames of the -wal are checkpointed, the next write resets
// the -wal, and SQLite then releases the locks that blockReaders has taken.
func (h *fileHandles) commitMayUnblockReaders() bool {
	var header [checkpointedCountOffset + 4]byte
	if _, err := h.shm.ReadAt(header[:], 0); err != nil {
		return true
	}

	frameCount := binary.NativeEndian.Uint32(header[frameCountOffset:])
	checkpointedCount := binary.NativeEndian.Uint32(header[checkpointedCountOffset:])
	return frameCount == checkpointedCount && h.hasOtherConnection()
}

// findKeptMarks notes which read marks the replica holds in this process, because unblockReaders would release them
// too. It reports false if another process's lock hides one. outlog's own connection must not be reading.
func (h *fileHandles) findKeptMarks() bool {
	h.keptMarks = 0
	if h.shm == nil || !h.isReplicated() {
		return true
	}

	for mark := range int64(readMarkCount) {
		lock := sqlitefile.ByteRangeLock(unix.F_WRLCK, readMarksStart+mark, 1)
		if unix.FcntlFlock(h.shm.Fd(), getOFDLock, lock) != nil {
			return false
		}
		if lock.Type == unix.F_UNLCK {
			continue
		}
		if int(lock.Pid) != os.Getpid() {
			return false
		}
		h.keptMarks |= 1 << mark
	}
	return true
}

// unblockReaders undoes blockReaders, and leaves the replica's marks as they were.
func (h *fileHandles) unblockReaders() {
	for mark := range int64(readMarkCount) {
		if h.keptMarks&(1<<mark) != 0 {
			h.lockReadMark(mark, unix.F_RDLCK)
		} else {
			h.lockReadMark(mark, unix.F_UNLCK)
		}
	}
}

// Capacity returns how many Files the process can follow within its limit of descriptors.
// connections is the number of connections that its targets may open.
func Capacity(connections int) int {
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil {
		return math.MaxInt
	}
	total := int(min(limit.Cur, math.MaxInt32))

	perFile := 2 // The file and its -shm.
	if runtime.GOOS != "linux" {
		perFile += 4 // kqueue opens both again, and also the -wal and the folder.
	}

	// The targets' connections are rarely all open, so the Files get at least a quarter.
	const forLogAndListener = 64
	reserved := max(total/4, forLogAndListener+connections)
	available := max(total-reserved, total/4)
	return available / perFile
}
