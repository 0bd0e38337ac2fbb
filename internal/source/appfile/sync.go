package appfile

import (
	"io/fs"
	"os"
	"path/filepath"

	"outlog/internal/base/platform"
)

// sync flushes the file, its -wal or -journal, and their folder to the disk. A commit in WAL mode
// usually changes only the -wal, so in that mode an unchanged file or folder is skipped.
func (h *handles) sync() error {
	if !h.isWAL() || reportsLate {
		h.synced.file, h.synced.folder = nil, nil
	}

	if err := syncChanged(&h.synced.file, h.file.Stat, func() error { return syncHandle(h.file) }); err != nil {
		return err
	}
	for _, name := range []string{h.path + "-wal", h.path + "-journal"} {
		if err := syncPath(name); err != nil {
			return err
		}
	}

	// Unless the folder is synced, a power cut could lose a new -wal, or bring back a deleted
	// journal, which would undo its commit.
	folder := filepath.Dir(h.path)
	return syncChanged(&h.synced.folder, func() (fs.FileInfo, error) { return os.Stat(folder) }, func() error { return syncs.dir(folder) })
}

// syncIfChanged syncs a file or folder unless it still matches *lastSync, and updates *lastSync.
func syncChanged(synced *fs.FileInfo, stat func() (fs.FileInfo, error), sync func() error) error {
	before := *synced
	now, err := stat()
	if err == nil && before != nil && os.SameFile(before, now) && before.Size() == now.Size() && before.ModTime().Equal(now.ModTime()) {
		return nil
	}
	rests := err == nil && stamp{modified: now.ModTime().UnixNano()}.unchangedFor(restTime) // before the sync, which takes time
	*synced = nil
	if err = sync(); err != nil {
		return err
	}
	if rests {
		*synced = now
	}
	return err
}

// syncs are the system calls, in a variable so that tests can replace them.
var syncs = struct {
	data func(*os.File) error
	dir  func(string) error
}{syncData, platform.SyncDir}

// syncPath syncs a file if it is there.
func syncPath(name string) error {
	f, err := os.OpenFile(name, syncAccess, 0)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}

	err = syncs.data(f)
	_ = f.Close()
	return err
}
