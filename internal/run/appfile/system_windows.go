package appfile

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/windows"

	"outlog/internal/run/intake"
)

// Windows differs from Unix in two ways that shape this file.
//
// An open file cannot be replaced, and SQLite waits for more than a second if it cannot delete
// its -shm. So outlog opens the application's files only for single calls.
//
// A lock can only be detected by trying to take it, and a successful probe may make the
// application's own attempt fail. So outlog probes only locks for which SQLite waits, or which
// every reader probes too. It never probes the write lock of a -wal.

// syncAccess is the flag with which a file must be opened to sync it.
const syncAccess = os.O_RDWR

// removalNeedsIdleApp is true, because a removal cannot keep new readers out: the locks for that
// would also keep out outlog's own connection.
const removalNeedsIdleApp = true

// handle stands for one of the application's files. It is open only during each call.
type handle struct {
	path         string
	identity     string         // It identifies the file on this machine, whatever path leads to it.
	kernelObject windows.Handle // The claim or the trim marker, or 0 for neither.
}

// withFile opens the file for one call, in a way that lets other programs delete it meanwhile.
func (h *handle) withFile(access uint32, do func(*os.File) error) error {
	if h == nil {
		return os.ErrInvalid
	}
	name, err := windows.UTF16PtrFromString(h.path)
	if err != nil {
		return err
	}

	// FILE_FLAG_BACKUP_SEMANTICS allows opening folders too.
	const share = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
	fd, err := windows.CreateFile(name, access, share, nil, windows.OPEN_EXISTING, windows.FILE_FLAG_BACKUP_SEMANTICS, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: h.path, Err: err}
	}

	f := os.NewFile(uintptr(fd), h.path)
	defer f.Close()
	return do(f)
}

func (h *handle) ReadAt(b []byte, offset int64) (n int, err error) {
	err = h.withFile(windows.GENERIC_READ, func(f *os.File) error {
		n, err = f.ReadAt(b, offset)
		return err
	})
	return n, err
}

func (h *handle) Stat() (info fs.FileInfo, err error) {
	err = h.withFile(0, func(f *os.File) error {
		info, err = f.Stat()
		return err
	})
	return info, err
}

// statIdentity returns file information that os.SameFile can compare. With the result of os.Stat,
// os.SameFile would open the file later, by name and without sharing. It could then find a
// replacement, or fail on a memory-mapped file such as the -shm.
func statIdentity(path string) (fs.FileInfo, error) { return (&handle{path: path}).Stat() }

func (h *handle) Close() error {
	if h.kernelObject == 0 {
		return nil
	}
	return windows.CloseHandle(h.kernelObject)
}

func syncHandle(h *handle) error { return h.withFile(windows.GENERIC_WRITE, syncCalls.data) }

func syncData(f *os.File) error { return f.Sync() }

func openHandle(path string, _ int) (*handle, error) { return &handle{path: path}, nil }

// The claim and the trim marker are named kernel objects, which exist for as long as a process has
// them open. Their names end with the file's identity.
const claimPrefix, trimMarkerPrefix = `Global\outlog-claim-`, `Global\outlog-trim-`

// openWithKernelObject returns a handle for the file, and announces that to other outlog processes
// by holding a named kernel object. The name is prefix followed by the file's identity. existed
// reports whether another handle already holds that object.
func openWithKernelObject(path, prefix string) (h *handle, existed bool, err error) {
	h = &handle{path: path}
	var id windows.ByHandleFileInformation
	err = h.withFile(0, func(f *os.File) error {
		return windows.GetFileInformationByHandle(windows.Handle(f.Fd()), &id)
	})
	if err != nil {
		return nil, false, err
	}
	h.identity = fmt.Sprintf("%08x-%08x%08x", id.VolumeSerialNumber, id.FileIndexHigh, id.FileIndexLow)

	// Access is denied if another user has created the object. Other errors are ignored, so where
	// such objects are unavailable, every process may read.
	h.kernelObject, err = windows.CreateEvent(nil, 0, 0, windows.StringToUTF16Ptr(prefix+h.identity))
	existed = errors.Is(err, windows.ERROR_ALREADY_EXISTS) || errors.Is(err, windows.ERROR_ACCESS_DENIED)
	return h, existed, nil
}

// openClaimed returns the file's handle, and locks out other outlog processes.
func openClaimed(path string, _ int) (*handle, error) {
	h, existed, err := openWithKernelObject(path, claimPrefix)
	if existed {
		unlockAndClose(h)
		return nil, ownedError(path)
	}
	return h, err
}

// openForTrim returns the file's handle without claiming the file, and sets the trim marker.
func openForTrim(path string) (*handle, error) {
	h, _, err := openWithKernelObject(path, trimMarkerPrefix)
	return h, err
}

// unlockAndClose releases the claim or the trim marker.
func unlockAndClose(h *handle) { _ = h.Close() }

// isTrimRunning reports whether `outlog trim` has the file open.
func (h *fileHandles) isTrimRunning() bool {
	marker, err := windows.OpenEvent(windows.SYNCHRONIZE, false,
		windows.StringToUTF16Ptr(trimMarkerPrefix+h.file.identity))
	if err != nil {
		return errors.Is(err, windows.ERROR_ACCESS_DENIED) // Another user holds the marker.
	}
	_ = windows.CloseHandle(marker)
	return true
}

// Kinds of lock.
const sharedLock, exclusiveLock = 0, windows.LOCKFILE_EXCLUSIVE_LOCK

// isLockRefused tries to lock a range of bytes, and reports whether another lock prevents that,
// even a lock of outlog's own connection. If it gets the lock, it calls whileLocked, unless that is
// nil, and unlocks again.
func (h *handle) isLockRefused(lockType, start, count uint32, whileLocked func()) bool {
	err := h.withFile(windows.GENERIC_READ, func(f *os.File) error {
		fd := windows.Handle(f.Fd())
		offset := &windows.Overlapped{Offset: start}
		if err := windows.LockFileEx(fd, lockType|windows.LOCKFILE_FAIL_IMMEDIATELY, 0, count, 0, offset); err != nil {
			return err
		}
		if whileLocked != nil {
			whileLocked()
		}

		// Closing the file would release the lock too, but possibly later.
		return windows.UnlockFileEx(fd, 0, count, 0, offset)
	})
	return errors.Is(err, windows.ERROR_LOCK_VIOLATION)
}

// isWriteLocked reports whether another connection is writing to a file with a rollback journal.
// Windows reveals a lock only by refusing another, and a probe that succeeds could make the
// application fail. So this function takes only the locks that any SQLite reader takes.
func (h *fileHandles) isWriteLocked() bool {
	if h.isWAL() {
		return false
	}

	// A committing writer refuses the read lock. Before its commit, a writer has a journal and holds
	// the reserved byte.
	isReserved := false
	isCommitting := h.file.isLockRefused(sharedLock, sharedRangeStart, sharedRangeSize, func() {
		journalExists := h.journalHeader() != [journalHeaderSize]byte{}
		isReserved = journalExists && h.file.isLockRefused(sharedLock, reservedByte, 1, nil)
	})
	return isCommitting || isReserved
}

// isWALWriteLocked always reports false, because the write lock of a -wal must not be probed.
func (h *fileHandles) isWALWriteLocked() bool { return false }

// canObserveLocks reports whether other programs' locks can be distinguished from outlog's own.
func (h *fileHandles) canObserveLocks() bool { return !h.isConnected || !h.isWAL() }

// hasOtherConnection reports whether another program has the file open in WAL mode, where every
// connection holds a read lock until it closes. Without a -shm there is no such connection, so the
// lock is not probed.
func (h *fileHandles) hasOtherConnection() bool {
	return !h.isConnected && h.openSHM() && h.hasOtherReader()
}

// hasClosingConnection reports whether another connection has the whole file locked. In WAL mode,
// the last connection does that while it closes.
func (h *fileHandles) hasClosingConnection() bool {
	return h.file.isLockRefused(sharedLock, sharedRangeStart, sharedRangeSize, nil)
}

// hasOtherReader reports whether another program has a read lock on the file. outlog's own
// connection must not hold that lock.
func (h *fileHandles) hasOtherReader() bool {
	return h.file.isLockRefused(exclusiveLock, sharedRangeStart, sharedRangeSize, nil)
}

// removeInWALMode deletes rows from a file with a write-ahead log, if no program reads it.
func (f *File) removeInWALMode(ctx context.Context, rows []intake.RowRef) (deleted, examined int, err error) {
	if f.handles.shm == nil || f.handles.shm.isLockRefused(exclusiveLock, readMarksStart, readMarkCount, nil) {
		return 0, 0, errFileInUse
	}
	return f.removeAsOrdinaryWriter(ctx, rows)
}

// Capacity returns how many Files the process can follow. Windows allows 16 million handles.
func Capacity(int) int { return 1 << 22 }
