//go:build !asmacos

package sqlitefile

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"outlog/internal/base/platform"
)

// IsOpenAnywhere reports whether any process has a file open. It asks for a write lease, which the
// kernel grants only if no process has. isCertain is false on a file system without leases.
func IsOpenAnywhere(path string) (isOpen, isCertain bool) {
	f, err := os.Open(path)
	if err != nil {
		return false, os.IsNotExist(err)
	}
	defer platform.CloseDatabaseFile(path, f)

	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	if errors.Is(err, unix.EAGAIN) {
		return true, true
	}
	if err != nil {
		return false, false
	}

	// Closing f may not end the lease: a child process that is being started shares the descriptor.
	_, _ = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return false, true
}

// GetLock is the fcntl command that finds a conflicting lock of any other open file, even in this
// process.
const GetLock = unix.F_OFD_GETLK
