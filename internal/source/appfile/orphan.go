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

// The last connection to close removes the -wal. If that falls into a read by outlog, and the file is deleted before
// tidy, the -wal stays, and SQLite would apply it to the next file of that name. So outlog moves it aside. It may hold
// the only copy of a commit, so it is never deleted, and returns with its file.

// orphanAfter is how long a file must be gone before its -wal is moved.
const orphanAfter = 2 * time.Second

// orphan is a -wal whose file has lost its name.
type orphan struct {
	path, id string // of the file
	aside    string // where the -wal goes
	wal      fs.FileInfo
	proven   bool // the application shares this system's locks, so the system also knows whether it has the -wal open
	log      *slog.Logger
}

// asideName returns the place of a -wal that belongs to a file in exactly this state, or "" if the file has no identity.
func asideName(path, id string, info fs.FileInfo) string {
	if id == "" {
		return ""
	}
	sum := fnv.New64a()
	fmt.Fprint(sum, id, " ", info.Size(), " ", info.ModTime().UnixNano())
	return filepath.Join(filepath.Dir(path), fmt.Sprintf(".%s-wal.%016x", filepath.Base(path), sum.Sum64()))
}

// release closes the handles, and sees to the -wal if the file has lost its name.
func (f *File) release() {
	h := &f.handles
	defer h.release()
	if h.file == nil || h.unclaimed || leadsTo(h.path, h.fileInfo) {
		return
	}
	wal, errWAL := os.Stat(h.path + "-wal")
	file, errFile := h.file.Stat()
	if errWAL != nil || errFile != nil || wal.Size() == 0 || !h.isWAL() {
		return
	}
	o := orphan{path: h.path, id: h.fileID, aside: asideName(h.path, h.fileID, file), wal: wal, proven: !h.proof.lockAt.IsZero(), log: f.opts.Logger}
	time.AfterFunc(orphanAfter, o.moveAside)
}

// moveAside moves the -wal if that is certain to harm no program, and otherwise warns of it.
func (o orphan) moveAside() {
	wal := o.path + "-wal"
	now, err := os.Stat(wal)
	if err != nil {
		return
	}
	if !isGone(o.path) {
		if now.ModTime().Equal(o.wal.ModTime()) && platform.BirthTime(o.path).After(now.ModTime()) && platform.FileID(o.path) != o.id {
			o.log.Warn("a new file has the -wal of an earlier one, so it may show that file's data", "file", o.path,
				"advice", "close and delete the file with its -wal and -shm, and create it again")
		}
		return
	}
	if open, sure := isOpen(wal); o.proven && o.aside != "" && sure && !open && isGone(o.path) && isGone(o.aside) && os.Rename(wal, o.aside) == nil {
		o.log.Warn("a file is gone, so its -wal was moved aside", "file", o.path, "moved_to", o.aside,
			"advice", "it has the last commits of that file, and is put back if the file returns unchanged; delete it if the file is gone for good")
		return
	}
	o.log.Warn("a file is gone, but its -wal is still there", "file", o.path,
		"advice", "move or delete the -wal as you did the file; SQLite would apply it to the next file of that name")
}

func isGone(path string) bool {
	_, err := os.Lstat(path)
	return os.IsNotExist(err)
}

// putBack returns the -wal that was moved aside to a file which is back unchanged. It never replaces another one.
func (f *File) putBack() {
	h := &f.handles
	aside := asideName(h.path, h.fileID, h.fileInfo)
	if aside == "" || h.unclaimed || isGone(aside) {
		return
	}
	if err := os.Link(aside, h.path+"-wal"); err != nil {
		f.opts.Logger.Warn("a file is back, but its -wal cannot be put back, so it lacks its last commits", "file", h.path, "wal", aside, "error", err)
		return
	}
	if platform.SyncDir(filepath.Dir(aside)) == nil {
		_ = os.Remove(aside) // it has its old name again
	}
	f.opts.Logger.Info("a file is back, and so is its -wal", "file", h.path)
}
