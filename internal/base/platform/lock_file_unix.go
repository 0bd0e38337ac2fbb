//go:build linux || darwin || freebsd

package platform

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// databaseFile detects owners that have opened the same file under another name.
//
// Each name is hashed to one byte offset, far beyond the bytes that SQLite locks. An owner holds a
// shared lock on the byte of its name, and checks that no other byte in the range is locked. Because
// the lock is shared, an owner whose .lock file was deleted can be replaced under the same name.
type databaseFile struct {
	fd         int // This is not an os.File, whose finalizer would close the descriptor.
	nameOffset int64
}

const (
	nameRangeStart = 1 << 62
	nameRangeSize  = 1 << 61
)

// openFile opens a database file in order to detect a process that uses the same file under
// another name, such as a hard link. Each process locks one byte of the file, at an offset that is
// a hash of the name it uses, so a lock on another byte reveals another name. openFile computes
// that offset for path, and does not lock anything.
func openFile(path string, flags int) (*databaseFile, error) {
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}

	// The directory is identified by its inode, which is the same in every container that mounts it.
	nameHash := fnv.New64a()
	st := dir.Sys().(*syscall.Stat_t)
	fmt.Fprintf(nameHash, "%d %d %s", st.Dev, st.Ino, filepath.Base(path))

	// Avoid both ends of the range, so that the ranges before and after the offset are not empty.
	offset := nameRangeStart + 1 + int64(nameHash.Sum64()%(nameRangeSize-2))
	return &databaseFile{fd: fd, nameOffset: offset}, nil
}

func openToLock(path string) (*databaseFile, error) { return openFile(path, unix.O_RDWR) }

// lock locks the byte of this name. It returns false if the file has an owner under another name.
// It succeeds on a file system that does not support these locks.
func (f *databaseFile) lock() (bool, error) {
	err := f.fcntl(setLock, unix.F_RDLCK)
	isUnsupported := errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOLCK) || errors.Is(err, unix.EOPNOTSUPP)
	if isUnsupported {
		return true, nil
	}
	if err != nil {
		return false, err
	}

	if f.isLockedByOtherName() {
		return false, f.fcntl(setLock, unix.F_UNLCK)
	}
	return true, nil
}

// isLockedByOtherName reports whether any byte before or after this name's byte is locked.
func (f *databaseFile) isLockedByOtherName() bool {
	return f.isRangeLocked(nameRangeStart, f.nameOffset) ||
		f.isRangeLocked(f.nameOffset+1, nameRangeStart+nameRangeSize)
}

// isRangeLocked reports whether another owner has locked a byte in [start, end).
func (f *databaseFile) isRangeLocked(start, end int64) bool {
	lock := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: start, Len: end - start}
	if err := unix.FcntlFlock(uintptr(f.fd), getLock, &lock); err != nil {
		return false
	}
	return lock.Type != unix.F_UNLCK
}

// fcntl applies a lock command to the byte of this name.
func (f *databaseFile) fcntl(command int, lockType int16) error {
	lock := unix.Flock_t{Type: lockType, Whence: io.SeekStart, Start: f.nameOffset, Len: 1}
	return unix.FcntlFlock(uintptr(f.fd), command, &lock)
}

// release unlocks the file. If SQLite uses POSIX locks, the descriptor stays open, because closing
// it would release the locks of all this process's connections to the database.
func (f *databaseFile) release() {
	_ = f.fcntl(setLock, unix.F_UNLCK)
	if CanReopenDatabase() {
		_ = unix.Close(f.fd)
	}
}

// isOwnedUnderOtherName reports whether a database file has an owner under another name.
func isOwnedUnderOtherName(path string) bool {
	if !CanReopenDatabase() {
		return false
	}

	f, err := openFile(path, unix.O_RDONLY)
	if err != nil {
		return false
	}
	defer unix.Close(f.fd)
	return f.isLockedByOtherName()
}
