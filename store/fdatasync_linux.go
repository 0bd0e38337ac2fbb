//go:build !asmacos

package store

import (
	"os"
	"syscall"
)

// fdatasync puts a file's contents, and its length, on the disk. fsync would
// force its timestamps as well, and with them the file system's journal.
func fdatasync(f *os.File) error {
	for {
		if err := syscall.Fdatasync(int(f.Fd())); err != syscall.EINTR {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}
