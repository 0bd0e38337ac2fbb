//go:build unix

package platform

import (
	"os"
	"syscall"
)

// IsTrusted reports whether a regular file belongs to this user or to root.
func IsTrusted(path string) bool {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	uid := int(info.Sys().(*syscall.Stat_t).Uid)
	return uid == 0 || uid == os.Geteuid()
}
