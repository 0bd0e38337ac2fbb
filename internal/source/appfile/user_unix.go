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

// mayRead returns ErrUser unless the -shm and -wal files that a reader may create will
// belong to the file's owner: under root, SQLite hands them to that owner. On a read-only
// mount it cannot create any.
func mayRead(path string, info fs.FileInfo) error {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok || int(st.Uid) == os.Geteuid() {
		return nil
	}
	actsAsOwner := os.Geteuid() == 0 && mayChown(int(st.Uid), int(st.Gid))
	if actsAsOwner || onReadOnlyMount(path) {
		return nil
	}
	owner := strconv.Itoa(int(st.Uid))
	if u, err := user.LookupId(owner); err == nil {
		owner = u.Username
	}
	advice := "run outlog as " + owner
	if st.Uid == 0 { // a deployment has probably left it so
		advice = "give the file back to the application's user with `chown`, and run outlog as that user"
	}
	return fmt.Errorf("%w: %s belongs to %s, and that user could not write the files that outlog would leave beside it; %s", ErrUser, path, owner, advice)
}

// onReadOnlyMount reports whether no user can write a file through this path.
func onReadOnlyMount(path string) bool { return errors.Is(unix.Access(path, unix.W_OK), unix.EROFS) }

// chownable has the users and groups to which mayChown has given a file.
var chownable sync.Map

// mayChown reports whether root has its usual right, which a container may lack.
func mayChown(uid, gid int) bool {
	owner := [2]int{uid, gid}
	if _, known := chownable.Load(owner); known { // each read asks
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
	chownable.Store(owner, true)
	return true
}
