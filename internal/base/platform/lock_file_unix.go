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

// lockFile is an open database file. For each name that a file can have there is a byte, far from
// those that SQLite locks: an owner has a shared lock on the byte of its name, and there must
// be none on all others. So an owner whose .lock was removed by force can be replaced, and one
// under another name cannot.
type lockFile struct {
	fd   int // no os.File: its finalizer would close it
	name int64
}

const (
	firstName = 1 << 62
	names     = 1 << 61
)

func openFile(path string, flags int) (*lockFile, error) {
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open(path, flags|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	// By its inode a directory is the same in each container that mounts it.
	name := fnv.New64a()
	st := dir.Sys().(*syscall.Stat_t)
	fmt.Fprintf(name, "%d %d %s", st.Dev, st.Ino, filepath.Base(path))
	return &lockFile{fd, firstName + 1 + int64(name.Sum64()%(names-2))}, nil
}

func openToLock(path string) (*lockFile, error) { return openFile(path, unix.O_RDWR) }

// lock returns false if the file has an owner under another name.
func (f *lockFile) lock() (bool, error) {
	err := f.call(setLock, unix.F_RDLCK)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOLCK) || errors.Is(err, unix.EOPNOTSUPP) { // of file systems without such locks
		return true, nil
	}
	if err != nil {
		return false, err
	}
	if f.elsewhere() {
		return false, f.call(setLock, unix.F_UNLCK)
	}
	return err == nil, err
}

// elsewhere reports whether an owner has the file under another name.
func (f *lockFile) elsewhere() bool {
	return f.locked(firstName, f.name-firstName) || f.locked(f.name+1, firstName+names-f.name-1)
}

func (f *lockFile) locked(start, length int64) bool {
	l := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: start, Len: length}
	return unix.FcntlFlock(uintptr(f.fd), getLock, &l) == nil && l.Type != unix.F_UNLCK
}

func (f *lockFile) call(command int, kind int16) error {
	return unix.FcntlFlock(uintptr(f.fd), command, &unix.Flock_t{Type: kind, Whence: io.SeekStart, Start: f.name, Len: 1})
}

// release unlocks the file. It stays open where closing it would end the locks of all
// SQLite connections that this process has to it.
func (f *lockFile) release() {
	_ = f.call(setLock, unix.F_UNLCK)
	if MayLook() {
		_ = unix.Close(f.fd)
	}
}

// usedElsewhere reports whether a database file has an owner under another name.
func usedElsewhere(path string) bool {
	if !MayLook() {
		return false
	}
	f, err := openFile(path, unix.O_RDONLY)
	if err != nil {
		return false
	}
	defer unix.Close(f.fd)
	return f.elsewhere()
}
