//go:build unix

package platform

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// Links returns how many names a file has on its file system, 0 if it is not there.
func Links(path string) int {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return int(info.Sys().(*syscall.Stat_t).Nlink)
}

// Writable reports whether this user may write to a file.
func Writable(path string) bool { return unix.Access(path, unix.W_OK) == nil }
