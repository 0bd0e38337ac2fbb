//go:build unix

package restore

import (
	"io/fs"
	"os"
	"syscall"
)

func belongsToRoot(info fs.FileInfo) bool { return info.Sys().(*syscall.Stat_t).Uid == 0 }

// chownLike gives a file the owner and the group of another. Other users than root can change at most the group, so
// their failure does not count.
func chownLike(path string, like fs.FileInfo) error {
	stat := like.Sys().(*syscall.Stat_t)
	err := os.Lchown(path, int(stat.Uid), int(stat.Gid))
	if os.Geteuid() != 0 {
		return nil
	}
	return err
}
