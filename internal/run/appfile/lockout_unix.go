//go:build unix

package appfile

import (
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"

	"outlog/internal/base/platform"
)

// FindLockout reports whether outlog can lock an application out of its file, and returns nil if
// not. It never opens that file, because closing it would release SQLite's locks.
//
// The service passes no logPath. A command passes the path of the log: if another user runs the
// command, the log's owner stands for the service.
func FindLockout(path, logPath string) *Lockout {
	file, exists := accessOf(path)
	if !exists || !file.reliesOnGroup() {
		return nil
	}

	service := access{uid: os.Geteuid(), gid: os.Getegid()}
	if log, exists := accessOf(logPath); exists && log.uid != service.uid {
		service = log
	}
	// For root, SQLite copies the owner and the group. checkUser refuses all others but the owner.
	if service.uid == 0 || service.uid != file.uid || isOnReadOnlyMount(path) {
		return nil
	}

	path = platform.Resolve(path)
	blocking := blockingFile(path, file)
	lockout := &Lockout{Path: path, Group: groupName(file.gid), Blocking: blocking}
	if blocking != "" || groupOfNewFile(filepath.Dir(path), service.gid) != file.gid {
		return lockout
	}

	// SQLite sets a new file's mode only after creating it, so the umask applies for a moment.
	// Another user's umask says nothing about the service's.
	reliesOnFolder := service.gid != file.gid
	if reliesOnFolder && service.uid == os.Geteuid() && umask()&groupMayWrite != 0 {
		lockout.isFromUmask = true
		return lockout
	}
	return nil
}

// umask returns the process's umask, or 0 where /proc does not show it. syscall.Umask would change
// it for a moment, while other goroutines create files.
func umask() fs.FileMode {
	status, err := os.ReadFile("/proc/self/status")
	if err != nil {
		return 0
	}

	_, value, _ := strings.Cut(string(status), "\nUmask:")
	var mask fs.FileMode
	if _, err := fmt.Sscanf(value, "%o", &mask); err != nil {
		return 0
	}
	return mask
}

// blockingFile returns the path of a -wal or -shm that belongs to the database's owner, and that
// the database's group cannot write. It returns "" if there is none.
func blockingFile(path string, database access) string {
	for _, name := range []string{path + "-wal", path + "-shm"} {
		file, exists := accessOf(name)
		if exists && file.uid == database.uid && !file.isWritableByGroup(database.gid) {
			return name
		}
	}
	return ""
}

// groupOfNewFile returns the group of a file that a process creates in dir. macOS and the BSDs
// always take the directory's, and Linux does so if it has the setgid bit.
func groupOfNewFile(dir string, processGroup int) int {
	parent, exists := accessOf(dir)
	if exists && (runtime.GOOS != "linux" || parent.mode&fs.ModeSetgid != 0) {
		return parent.gid
	}
	return processGroup
}

func groupName(gid int) string {
	id := strconv.Itoa(gid)
	if group, err := user.LookupGroupId(id); err == nil {
		return group.Name
	}
	return id
}

// access is a file's owner, group and permissions.
type access struct {
	uid, gid int
	mode     fs.FileMode
}

const (
	groupMayWrite  fs.FileMode = 0o020
	othersMayWrite fs.FileMode = 0o002
)

func accessOf(path string) (a access, exists bool) {
	info, err := os.Stat(path)
	if err != nil {
		return access{}, false
	}
	stat := info.Sys().(*syscall.Stat_t)
	return access{uid: int(stat.Uid), gid: int(stat.Gid), mode: info.Mode()}, true
}

// reliesOnGroup reports whether the group may write the file, and other users may not.
func (a access) reliesOnGroup() bool { return a.mode&(groupMayWrite|othersMayWrite) == groupMayWrite }

func (a access) isWritableByGroup(gid int) bool {
	if a.gid == gid {
		return a.mode&groupMayWrite != 0
	}
	return a.mode&othersMayWrite != 0
}
