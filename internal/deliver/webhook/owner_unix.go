//go:build unix

package webhook

import (
	"os"
	"syscall"
)

// copyOwnerIfRoot calls chown with the owner of referencePath if the process runs as root. The
// service runs as that owner, and must be able to read the files that `sudo outlog secret` creates.
func copyOwnerIfRoot(referencePath string, chown func(uid, gid int) error) {
	if os.Geteuid() != 0 {
		return
	}
	info, err := os.Stat(referencePath)
	if err != nil {
		return
	}

	// In a container, root may not be allowed to change owners. It then keeps the file.
	owner := info.Sys().(*syscall.Stat_t)
	_ = chown(int(owner.Uid), int(owner.Gid))
}
