//go:build !asmacos

package store

import (
	"os"
	"syscall"
)

// fdatasync flushes a file's contents and length to disk. It is cheaper than fsync, which also
// flushes the timestamps, and with them the file system's journal.
func fdatasync(f *os.File) error {
	for {
		if err := syscall.Fdatasync(int(f.Fd())); err != syscall.EINTR {
			return os.NewSyscallError("fdatasync", err)
		}
	}
}
