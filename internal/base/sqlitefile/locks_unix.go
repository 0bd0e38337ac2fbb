//go:build unix

package sqlitefile

import (
	"io"
	"os"

	"golang.org/x/sys/unix"

	"outlog/internal/base/platform"
)

// HasConflictingLock reports whether another owner's lock would prevent a lock of lockType on a
// range of bytes. It takes no lock itself. command is GetLock or a similar fcntl command.
func HasConflictingLock(f *os.File, command int, lockType int16, start, count int64) bool {
	if f == nil {
		return false
	}

	lock := ByteRangeLock(lockType, start, count)
	if err := unix.FcntlFlock(f.Fd(), command, lock); err != nil {
		return false
	}
	return lock.Type != unix.F_UNLCK
}

// ByteRangeLock describes a lock for fcntl.
func ByteRangeLock(lockType int16, start, count int64) *unix.Flock_t {
	return &unix.Flock_t{Type: lockType, Whence: io.SeekStart, Start: start, Len: count}
}

// isLocked reports whether another connection holds one of SQLite's locks on a file.
func isLocked(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer platform.CloseDatabaseFile(path, f)

	return HasConflictingLock(f, GetLock, unix.F_WRLCK, LockRangeStart, LockRangeSize)
}
