//go:build unix

package platform

import (
	"os"
	"path/filepath"
	"syscall"
)

// IsTrusted reports whether a regular file belongs to this user or to root.
func IsTrusted(path string) bool {
	info, err := os.Lstat(path)
	if err != nil {
		return false
	}
	if !info.Mode().IsRegular() {
		return false
	}

	uid := int(info.Sys().(*syscall.Stat_t).Uid)
	return uid == 0 || uid == os.Geteuid()
}

// giveToFolderOwner makes the owner of a new file's directory the owner of the file. It does
// nothing unless this process runs as root.
func giveToFolderOwner(f *os.File) {
	if os.Geteuid() != 0 {
		return
	}
	folder, err := os.Stat(filepath.Dir(f.Name()))
	if err != nil {
		return
	}

	owner := folder.Sys().(*syscall.Stat_t)
	_ = f.Chown(int(owner.Uid), int(owner.Gid)) // some file systems have no owners
}
