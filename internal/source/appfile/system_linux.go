package appfile

import (
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// claimedByte is the byte that an outlog process locks to claim the file, far above the
// bytes that SQLite locks. The lock goes with the file, whatever path leads to it, and
// the kernel releases it when the process ends.
const claimedByte = 0x7fffffff_00000000

// openClaimed opens the file and locks out other outlog processes.
func openClaimed(path string, access int) (*os.File, error) {
	f, err := os.OpenFile(path, access, 0)
	if err != nil {
		return nil, err
	}
	l := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: claimedByte, Len: 1}
	if access == os.O_RDONLY { // such a descriptor can only share the lock, so it must look for others
		l.Type = unix.F_RDLCK
	}
	err = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &l)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) || isHeld(f, getLock, unix.F_WRLCK, claimedByte, 1) {
		_ = f.Close()
		return nil, fmt.Errorf("%w: %s; stop the other one", ErrOwned, path)
	}
	return f, nil // without such locks, every process may read
}

// markedByte is the byte that `outlog trim` locks, so that its writes prove nothing about the
// application.
const markedByte = claimedByte + 1

// openMarked opens the file for a command that writes alongside the process with the claim.
func openMarked(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err == nil { // without such locks, nothing is marked
		_ = unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Whence: io.SeekStart, Start: markedByte, Len: 1})
	}
	return f, err
}

// marked reports whether such a command has the file open.
func (h *handles) marked() bool { return isHeld(h.file, getLock, unix.F_WRLCK, markedByte, 1) }

// isOpen reports whether any process has a file open. The kernel grants a lease only if none has,
// and closing the descriptor ends the lease. sure is false on a file system without leases.
func isOpen(path string) (is, sure bool) {
	f, err := os.Open(path)
	if err != nil {
		return false, os.IsNotExist(err)
	}
	defer f.Close()
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	if err == nil { // a child process that is being started may still share the descriptor
		_, _ = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	}
	is = errors.Is(err, unix.EAGAIN)
	return is, is || err == nil
}

// getLock asks for a lock of any other open file, also in this process.
const getLock = unix.F_OFD_GETLK

func syncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }

func syncDir(f *os.File) error { return f.Sync() }

// removesWithRollback says that othersRead works on this system.
const removesWithRollback = true

// Bytes of the database file that SQLite locks to read it.
const shared, sharedCount = 0x40000002, 510

// othersRead reports whether another program reads a file with a rollback journal. Our own
// connection must not be reading.
func (h *handles) othersRead() bool {
	return isHeld(h.file, getLock, unix.F_WRLCK, shared, sharedCount)
}
