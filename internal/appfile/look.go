package appfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// look holds the values that reveal, without a lock, a commit by another connection.
type look struct {
	size     int64
	modified time.Time
	counter  [4]byte  // of the database's header: changes with each commit to a rollback journal
	index    [48]byte // the head of -shm: changes with each commit to a write-ahead log
}

// handles are descriptors of the file and its -shm. SQLite has locks on both, which the
// system may drop when any descriptor of them is closed: so none is closed while a
// connection is open.
type handles struct {
	path      string
	unclaimed bool     // another process may have the claim
	attached  bool     // a connection is open
	file      *os.File // claimed for this process, unless unclaimed
	fileInfo  fs.FileInfo
	index     *os.File
	indexInfo fs.FileInfo
}

// open opens the file that info describes, and claims it for this process.
func (h *handles) open(info fs.FileInfo) error {
	if h.same(info) {
		return nil
	}
	h.release()
	open := openClaimed
	if h.unclaimed {
		open = os.Open
	}
	file, err := open(h.path)
	if err != nil {
		return err
	}
	if h.fileInfo, err = file.Stat(); err != nil {
		_ = file.Close()
		return err
	}
	h.file = file
	return nil
}

// same reports whether info describes the open file.
func (h *handles) same(info fs.FileInfo) bool { return h.file != nil && os.SameFile(h.fileInfo, info) }

// look reads the current state of the files. An unreadable file gives empty values.
func (h *handles) look() (l look) {
	if info, err := os.Stat(h.path); err == nil {
		l.size, l.modified = info.Size(), info.ModTime()
	}
	if h.file != nil {
		_, _ = h.file.ReadAt(l.counter[:], 24)
	}
	info, err := os.Stat(h.path + "-shm")
	if err != nil {
		return l
	}
	if h.index != nil && !h.attached && !os.SameFile(h.indexInfo, info) {
		h.closeIndex()
	}
	if h.index == nil {
		if h.index, err = os.OpenFile(h.path+"-shm", os.O_RDWR, 0); err != nil {
			h.index = nil
			return l
		}
		h.indexInfo = info
	}
	_, _ = h.index.ReadAt(l.index[:], 0)
	return l
}

func (h *handles) closeIndex() {
	if h.index != nil {
		_ = h.index.Close()
	}
	h.index, h.indexInfo = nil, nil
}

// release closes all and gives the claim up.
func (h *handles) release() {
	h.closeIndex()
	if h.file != nil {
		_ = h.file.Close()
	}
	h.file, h.fileInfo = nil, nil
}

// sync makes the rows that were read durable. The application may not have synced its
// commit, and an event must not be delivered if a power cut can still undo its order.
func (h *handles) sync() error {
	if err := syncs.data(h.file); err != nil {
		return err
	}
	for _, name := range []string{h.path + "-wal", h.path + "-journal"} {
		if err := syncPath(name, syncs.data); err != nil {
			return err
		}
	}
	return syncPath(filepath.Dir(h.path), syncs.dir) // a deleted journal that came back would undo its commit
}

// syncs are the system calls, in a variable so that tests can replace them.
var syncs = struct{ data, dir func(*os.File) error }{syncData, syncDir}

// syncPath syncs a file if it is there.
func syncPath(name string, sync func(*os.File) error) error {
	f, err := os.Open(name)
	if os.IsNotExist(err) {
		return nil
	}
	if err != nil {
		return err
	}
	err = sync(f)
	_ = f.Close()
	return err
}
