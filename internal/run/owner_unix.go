//go:build unix

package run

import (
	"os"
	"os/user"
	"strconv"
	"syscall"
)

// otherOwnerIfRoot returns the name of a file's owner if this process runs as root and the file
// belongs to another user. Otherwise it returns "".
func otherOwnerIfRoot(path string) string {
	info, err := os.Stat(path)
	if err != nil {
		return ""
	}
	if os.Geteuid() != 0 {
		return ""
	}

	uid := strconv.Itoa(int(info.Sys().(*syscall.Stat_t).Uid))
	if uid == "0" {
		return ""
	}
	if u, err := user.LookupId(uid); err == nil {
		return u.Username
	}
	return uid
}
