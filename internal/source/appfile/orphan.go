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
)

// The last connection to close removes the -wal. If the application closes the file while outlog is
// reading, and deletes it before cleanUpWAL has run, the -wal stays behind. SQLite would apply it to
// the next file of that name, so outlog quarantines it under a hidden name. The -wal may hold the
// only copy of a commit, so it is never deleted, and is restored if its file returns.

// orphanAfter is how long a file must be gone before its -wal is moved.
const orphanAfter = 2 * time.Second

// orphanedWAL is a -wal whose database file was deleted, moved or replaced.
type orphan struct {
	path, id string
	aside    string
	wal      fs.FileInfo

	// appSharesLocks is true if the application's locks were visible. Only then can this system
	// also tell whether the application has the -wal open.
	proven bool

	log *slog.Logger
}

// quarantinePathFor returns the hidden name for a file's -wal. The name depends on the file's id,
// size and time, so only the unchanged file gets the -wal back. It is "" if the file has no id.
func asideName(path, id string, info fs.FileInfo) string {
	if id == "" {
		return ""
	}

	sum := fnv.New64a()
	fmt.Fprint(sum, id, " ", info.Size(), " ", info.ModTime().UnixNano())
	return filepath.Join(filepath.Dir(path), fmt.Sprintf(".%s-wal.%016x", filepath.Base(path), sum.Sum64()))
}

// release closes the handles. If the file is no longer at its path, but has left a -wal with
// commits there, release schedules the quarantine of that -wal.
func (f *File) release() {
	h := &f.handles
	defer h.release()
	if h.file == nil || h.unclaimed || leadsTo(h.path, h.fileInfo) {
		return
	}

	wal, err := os.Stat(h.path + "-wal")
	if err != nil {
		return
	}
	file, err := h.file.Stat()
	if err != nil {
		return
	}
	if wal.Size() == 0 || !h.isWAL() {
		return
	}

	o := orphan{
		path:   h.path,
		id:     h.fileID,
		aside:  asideName(h.path, h.fileID, file),
		wal:    wal,
		proven: !h.proof.lockAt.IsZero(),
		log:    f.opts.Logger,
	}
	time.AfterFunc(orphanAfter, o.moveAside)
}

// quarantine moves the -wal aside if that cannot harm any program. Otherwise it logs a warning.
func (o orphan) moveAside() {
	wal := o.path + "-wal"
	now, err := os.Stat(wal)
	if err != nil {
		return
	}

	if !isGone(o.path) {
		newFileHasOldWAL := now.ModTime().Equal(o.wal.ModTime()) &&
			platform.BirthTime(o.path).After(now.ModTime()) &&
			platform.FileID(o.path) != o.id
		if newFileHasOldWAL {
			o.log.Warn("a new file has the -wal of an earlier one, so it may show that file's data", "file", o.path,
				"advice", "close and delete the file with its -wal and -shm, and create it again")
		}
		return
	}

	if o.isSafeToMove() && os.Rename(wal, o.aside) == nil {
		o.log.Warn("a file is gone, so its -wal was moved aside", "file", o.path, "moved_to", o.aside,
			"advice", "it has the last commits of that file, and is put back if the file returns unchanged; "+
				"delete it if the file is gone for good")
		return
	}
	o.log.Warn("a file is gone, but its -wal is still there", "file", o.path,
		"advice", "move or delete the -wal as you did the file; SQLite would apply it to the next file of that name")
}

// isSafeToMove reports whether the -wal is certainly unused, its file is still gone, and the
// quarantine path is free.
func (o orphan) isSafeToMove() bool {
	inUse, isCertain := isOpen(o.path + "-wal")
	isUnused := o.proven && isCertain && !inUse
	return isUnused && o.aside != "" && isGone(o.path) && isGone(o.aside)
}

func isGone(path string) bool {
	_, err := os.Lstat(path)
	return os.IsNotExist(err)
}

// restoreQuarantinedWAL moves a quarantined -wal back if its file has returned unchanged.
func (f *File) putBack() {
	h := &f.handles
	aside := asideName(h.path, h.fileID, h.fileInfo)
	if aside == "" || h.unclaimed || isGone(aside) {
		return
	}

	// Unlike a rename, a link never replaces an existing -wal.
	if err := os.Link(aside, h.path+"-wal"); err != nil {
		f.opts.Logger.Warn("a file is back, but its -wal cannot be put back, so it lacks its last commits",
			"file", h.path, "wal", aside, "error", err)
		return
	}

	if platform.SyncDir(filepath.Dir(aside)) == nil {
		_ = os.Remove(aside) // The original name is durable now.
	}
	f.opts.Logger.Info("a file is back, and so is its -wal", "file", h.path)
}
