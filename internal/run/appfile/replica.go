package appfile

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"time"

	"outlog/internal/base/platform"
)

// CheckShared returns an error unless the replica may open a file for writing: outlog may use it at all, and no
// program is seen to use it without SQLite's default locks. The replica must not have the file open.
func CheckShared(path string, allowNetworkFS bool) error {
	path = platform.RealPath(path)
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if err := cmp.Or(checkFileSystem(path, path, allowNetworkFS), checkUser(path, info)); err != nil {
		return err
	}
	if isOnReadOnlyMount(path) {
		return fmt.Errorf("%s cannot be replicated, because it is on a read-only mount; mount its folder writable", path)
	}

	if err := checkNoForeignLocks(path); err != nil {
		return fmt.Errorf("%s cannot be replicated: %w", path, err)
	}
	return nil
}

// checkNoForeignLocks waits for a moment in which this process has no connection to the file, because its own reads
// would look like an application with the default locks. During a long read, as for a backup, it accepts only an
// application whose lock it sees.
func checkNoForeignLocks(path string) (err error) {
	const attempts = 200
	for range attempts {
		done := platform.UseDatabase(path)
		isAlone := platform.WhileSoleConnection(path, func() { err = findForeignLocks(path, false) })
		done()
		if isAlone {
			return err
		}
		time.Sleep(5 * time.Millisecond)
	}
	return findForeignLocks(path, true)
}

func findForeignLocks(path string, isOwnReadOpen bool) error {
	h, err := observe(path)
	if err != nil {
		return err
	}
	defer h.release()

	h.isConnected = isOwnReadOpen
	h.readState()
	if err := h.checkForeignWriter(); err != nil {
		return err
	}

	if isOwnReadOpen && !h.hasOtherConnection() {
		return errors.New("outlog is still reading it, and tries again")
	}
	if isOpen, _ := h.isWALOpenWithoutLock(); isOpen {
		return errOpenWithoutLock
	}
	return nil
}

// isReplicated reports whether this process's replica has the file open.
func (h *fileHandles) isReplicated() bool { return platform.IsDatabaseKept(h.path) }
