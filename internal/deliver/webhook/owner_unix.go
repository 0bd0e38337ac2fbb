//go:build unix

package webhook

import (
	"os"
	"syscall"
)

// copyOwnerIfRoot calls chown with the owner of referencePath if the process runs as root. The
// service runs as that owner, and must be able to read the files that `sudo outlog secret`
// creates.
func giveAway(model string, chown func(uid, gid int) error) {
	if info, err := os.Stat(model); err == nil && os.Geteuid() == 0 {
		owner := info.Sys().(*syscall.Stat_t)
		_ = chown(int(owner.Uid), int(owner.Gid)) // root in a container may lack the right, and keeps the file
	}
}
