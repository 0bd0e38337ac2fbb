//go:build unix

package platform

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// LinkCount returns the number of hard links to a file, or 0 if the file does not exist.
func LinkCount(path string) int {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return int(info.Sys().(*syscall.Stat_t).Nlink)
}

// Writable reports whether this user may write to a file.
func Writable(path string) bool { return unix.Access(path, unix.W_OK) == nil }
