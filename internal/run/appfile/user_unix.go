//go:build unix

package appfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"strconv"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// checkUser returns ErrWrongUser if a read could create a -shm or -wal that the file's owner cannot
// write. Root may read, because SQLite then gives those files to the owner. On a read-only mount
// any user may read, because SQLite cannot create files there.
func checkUser(path string, info fs.FileInfo) error {
	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok || int(stat.Uid) == os.Geteuid() {
		return nil
	}
	actsAsOwner := os.Geteuid() == 0 && mayChown(int(stat.Uid), int(stat.Gid))
	if actsAsOwner || isOnReadOnlyMount(path) {
		return nil
	}

	owner := strconv.Itoa(int(stat.Uid))
	if u, err := user.LookupId(owner); err == nil {
		owner = u.Username
	}
	advice := "give the file, its -wal and -shm, and the data directory to the application's user with `chown -R`, " +
		"and run outlog as that user"
	if stat.Uid != 0 { // A file of root's is probably left from a deployment.
		advice = fmt.Sprintf("if the application runs as %s, run outlog as %[1]s too; otherwise %s", owner, advice)
	}
	return fmt.Errorf("%w: %s belongs to %s, and that user could not write the files "+
		"that outlog would create next to it; %s", ErrWrongUser, path, owner, advice)
}

// isOnReadOnlyMount reports whether no user can write a file through this path.
func isOnReadOnlyMount(path string) bool { return errors.Is(unix.Access(path, unix.W_OK), unix.EROFS) }

// chownSuccesses caches the owners for which mayChown has succeeded, because every read calls it.
var chownSuccesses sync.Map

// mayChown reports whether the process can give a file to a user and a group. In a container, even
// root may lack that right.
func mayChown(uid, gid int) bool {
	owner := [2]int{uid, gid}
	if _, isCached := chownSuccesses.Load(owner); isCached {
		return true
	}

	f, err := os.CreateTemp("", "outlog-owner-")
	if err != nil {
		return false
	}
	defer os.Remove(f.Name())
	defer f.Close()

	if f.Chown(uid, gid) != nil {
		return false
	}
	chownSuccesses.Store(owner, true)
	return true
}
