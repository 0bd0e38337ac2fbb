//go:build !asmacos

package store

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// isKnownInPlace reports whether the path still names the file that was opened. After false, the
// caller must ask os.Stat.
//
// Unlike os.Stat, it does not ask for the file's times. On recent kernels, reading them makes the next
// write store a new time in the inode, which then adds to the cost of every commit.
func (f openedFile) isKnownInPlace() bool {
	var current unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, f.path, 0, unix.STATX_INO, &current); err != nil {
		return false
	}

	opened := f.info.Sys().(*syscall.Stat_t)
	isSameDevice := unix.Mkdev(current.Dev_major, current.Dev_minor) == uint64(opened.Dev)
	return isSameDevice && current.Mask&unix.STATX_INO != 0 && current.Ino == opened.Ino
}
