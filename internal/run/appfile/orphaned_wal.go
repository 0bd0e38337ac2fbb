package appfile

import (
	"fmt"
	"hash/fnv"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlitefile"
)

// The last connection to close removes the -wal. If the application closes the file while outlog is
// reading, and deletes it before cleanUpWAL has run, the -wal stays behind. SQLite would apply it
// to the next file of that name, so outlog quarantines it under a hidden name. The -wal may hold
// the only copy of a commit, so it is never deleted, and is restored if its file returns.

// quarantineDelay is how long a file must be gone before its -wal is moved.
const quarantineDelay = 2 * time.Second

// orphanedWAL is a -wal whose database file was deleted, moved or replaced.
type orphanedWAL struct {
	filePath, fileID string
	quarantinePath   string
	walInfo          fs.FileInfo

	// appSharesLocks is true if the application's locks were visible. Only then can this system
	// also tell whether the application has the -wal open.
	appSharesLocks bool

	logger *slog.Logger
}

// quarantinePathFor returns the hidden name under which a -wal is kept while its database file is
// gone. The name depends on that file's id, size and time, so only the unchanged file gets the -wal
// back. It is "" if the file has no id.
func quarantinePathFor(path, id string, info fs.FileInfo) string {
	if id == "" {
		return ""
	}

	sum := fnv.New64a()
	fmt.Fprint(sum, id, " ", info.Size(), " ", info.ModTime().UnixNano())
	return filepath.Join(filepath.Dir(path), fmt.Sprintf(".%s-wal.%016x", filepath.Base(path), sum.Sum64()))
}

// release closes the file. If the file was deleted or moved, but its -wal with commits is still
// there, release schedules moving that -wal aside. SQLite would otherwise apply it to the next file
// of that name.
func (f *File) release() {
	h := &f.handles
	defer h.release()
	if h.file == nil || h.skipsClaim {
		return // The file is not open, or this is `outlog trim`, which does not own it.
	}
	if leadsTo(h.path, h.fileInfo) {
		return // The file is still in place.
	}

	walInfo, err := os.Stat(h.path + "-wal")
	if err != nil {
		return
	}
	fileInfo, err := h.file.Stat()
	if err != nil {
		return
	}
	if walInfo.Size() == 0 || !h.isWAL() {
		return
	}

	orphan := orphanedWAL{
		filePath:       h.path,
		fileID:         h.fileID,
		quarantinePath: quarantinePathFor(h.path, h.fileID, fileInfo),
		walInfo:        walInfo,
		appSharesLocks: !h.proof.lastLockAt.IsZero(),
		logger:         f.opts.Logger,
	}
	time.AfterFunc(quarantineDelay, orphan.quarantine)
}

// quarantine renames the -wal of a database file that is gone, so that SQLite does not apply it to
// the next file of that name. If that is unsafe or too late, it only logs a warning.
func (o orphanedWAL) quarantine() {
	walPath := o.filePath + "-wal"
	current, err := os.Stat(walPath)
	if err != nil {
		return
	}

	if !isGone(o.filePath) {
		isWALUnchanged := current.ModTime().Equal(o.walInfo.ModTime())
		if isWALUnchanged && o.hasNewerFile() {
			o.logger.Warn("a new file has the -wal of an earlier one, so it may show that file's data",
				"file", o.filePath,
				"advice", "close and delete the file with its -wal and -shm, and create it again")
		}
		return
	}

	if o.isSafeToMove() && os.Rename(walPath, o.quarantinePath) == nil {
		o.logger.Warn("a file is gone, so its -wal was moved aside", "file", o.filePath, "moved_to", o.quarantinePath,
			"advice", "it has the last commits of that file, and is put back if the file returns unchanged; "+
				"delete it if the file is gone for good")
		return
	}
	o.logger.Warn("a file is gone, but its -wal is still there", "file", o.filePath,
		"advice", "move or delete the -wal as you did the file; SQLite would apply it to the next file of that name")
}

// hasNewerFile reports whether another database file was created at the path after the last write
// to the -wal.
func (o orphanedWAL) hasNewerFile() bool {
	return platform.BirthTime(o.filePath).After(o.walInfo.ModTime()) && platform.FileID(o.filePath) != o.fileID
}

// isSafeToMove reports whether the -wal is certainly unused, its file is still gone, and the
// quarantine path is free.
func (o orphanedWAL) isSafeToMove() bool {
	inUse, isCertain := sqlitefile.IsOpenAnywhere(o.filePath + "-wal")
	isUnused := o.appSharesLocks && isCertain && !inUse
	return isUnused && o.quarantinePath != "" && isGone(o.filePath) && isGone(o.quarantinePath)
}

func isGone(path string) bool {
	_, err := os.Lstat(path)
	return os.IsNotExist(err)
}

// restoreQuarantinedWAL moves a quarantined -wal back if its file has returned unchanged.
func (f *File) restoreQuarantinedWAL() {
	h := &f.handles
	quarantinePath := quarantinePathFor(h.path, h.fileID, h.fileInfo)
	if quarantinePath == "" || h.skipsClaim || isGone(quarantinePath) {
		return
	}

	// Unlike a rename, a link never replaces an existing -wal.
	if err := os.Link(quarantinePath, h.path+"-wal"); err != nil {
		f.opts.Logger.Warn("a file is back, but its -wal cannot be put back, so it lacks its last commits",
			"file", h.path, "wal", quarantinePath, "error", err)
		return
	}

	if platform.SyncDir(filepath.Dir(quarantinePath)) == nil {
		_ = os.Remove(quarantinePath) // The original name is durable now.
	}
	f.opts.Logger.Info("a file is back, and so is its -wal", "file", h.path)
}
