//go:build unix

package run

import (
	"os"
	"os/user"
	"strconv"
	"syscall"
)

// giveAway calls chown with the owner of model if the process runs as root. The service
// runs as that user, and must be able to read what `sudo outlog secret` creates.
func giveAway(model string, chown func(uid, gid int) error) {
	if info, err := os.Stat(model); err == nil && os.Geteuid() == 0 {
		owner := info.Sys().(*syscall.Stat_t)
		_ = chown(int(owner.Uid), int(owner.Gid)) // root in a container may lack the right, and keeps the file
	}
}

// ownerBesideRoot returns the owner of a file if the process runs as root and the file is
// another user's, else "".
func ownerBesideRoot(path string) string {
	info, err := os.Stat(path)
	if err != nil || os.Geteuid() != 0 {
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
