package appfile

import (
	"io/fs"
	"os"
	"path/filepath"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlitefile"
)

// sync flushes the file, its -wal or -journal, and their folder to the disk. A commit in WAL mode
// usually changes only the -wal, so in that mode an unchanged file or folder is skipped.
func (h *fileHandles) sync() error {
	// Skip nothing in rollback mode, or on Windows, where modification times may not show a write.
	if !h.isWAL() || delaysNotifications {
		h.lastSync.file, h.lastSync.folder = nil, nil
	}

	syncFile := func() error { return syncHandle(h.file) }
	if err := syncIfChanged(&h.lastSync.file, h.file.Stat, syncFile); err != nil {
		return err
	}
	for _, name := range []string{h.path + "-wal", h.path + "-journal"} {
		if err := syncIfExists(name); err != nil {
			return err
		}
	}

	// Unless the folder is synced, a power cut could lose a new -wal, or bring back a deleted
	// journal, which would undo its commit.
	folder := filepath.Dir(h.path)
	statFolder := func() (fs.FileInfo, error) { return os.Stat(folder) }
	syncFolder := func() error { return syncCalls.dir(folder) }
	return syncIfChanged(&h.lastSync.folder, statFolder, syncFolder)
}

// syncIfChanged syncs a file or folder, unless it is unchanged since its last sync. It keeps the
// size and time at that sync in *lastSync, where nil means that the next call must sync.
func syncIfChanged(lastSync *fs.FileInfo, stat func() (fs.FileInfo, error), sync func() error) error {
	current, err := stat()
	if err != nil {
		*lastSync = nil
		return sync()
	}
	if *lastSync != nil && isUnchanged(*lastSync, current) {
		return nil
	}

	// Remember the state only if the last write is not very recent. Otherwise a further write might
	// get the same modification time. Check that before the sync, because the sync takes time.
	isQuiet := sqlitefile.Stamp{ModTime: current.ModTime().UnixNano()}.IsUnchangedFor(quietPeriod)

	*lastSync = nil
	if err := sync(); err != nil {
		return err
	}
	if isQuiet {
		*lastSync = current
	}
	return nil
}

func isUnchanged(before, after fs.FileInfo) bool {
	return os.SameFile(before, after) && before.Size() == after.Size() && before.ModTime().Equal(after.ModTime())
}

// syncCalls are the system calls, in a variable so that tests can replace them.
var syncCalls = struct {
	data func(*os.File) error
	dir  func(string) error
}{syncData, platform.SyncDir}

// syncIfExists syncs a file if it is there.
func syncIfExists(name string) error {
	f, err := os.OpenFile(name, syncAccess, 0)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}

	err = syncCalls.data(f)
	_ = f.Close()
	return err
}
