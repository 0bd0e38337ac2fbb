package appfile

import (
	"encoding/binary"
	"io/fs"
	"os"
	"time"

	"outlog/internal/base/platform"
)

// stamp changes with each write to the file or its -wal. An empty -wal counts as none, because
// every reader creates one.
type stamp struct{ size, modified, walSize, walModified int64 }

func stampOf(path string) (s stamp) {
	if info, err := os.Stat(path); err == nil {
		s.size, s.modified = info.Size(), info.ModTime().UnixNano()
	}
	if info, err := os.Stat(path + "-wal"); err == nil && info.Size() > 0 {
		s.walSize, s.walModified = info.Size(), info.ModTime().UnixNano()
	}
	return s
}

// latest returns the time of the last write.
func (s stamp) latest() time.Time { return time.Unix(0, max(s.modified, s.walModified)) }

// unchangedFor reports whether the last write is older than d. A time without a fraction is from a
// file system that counts in steps of up to two seconds.
func (s stamp) unchangedFor(d time.Duration) bool {
	if s.latest().Nanosecond() == 0 {
		d += 2 * time.Second
	}
	return time.Since(s.latest()).Abs() > d
}

// look holds the values that reveal, without a lock, a commit by another connection.
type look struct {
	stamp
	counter   [4]byte  // of the database's header: changes with each commit to a rollback journal
	index     [48]byte // the head of -shm: changes with each commit to a write-ahead log
	elsewhere bool     // the name leads to another file than the open one
}

// commits is the offset in -shm of the number of commits since it was built.
const commits = 8

// commits returns the look without what a connection changes by merely opening the file.
func (l look) commits() look {
	if l.walSize == 0 && binary.NativeEndian.Uint32(l.index[commits:]) == 0 {
		clear(l.index[:])
	}
	return l
}

// handles are descriptors of the file and its -shm. SQLite has locks on both, which the
// system may drop when any descriptor of them is closed: so none is closed while a
// connection is open.
type handles struct {
	name      string // as configured
	path      string // after symbolic links; SQLite's other files are next to this one
	unclaimed bool   // another process may have the claim
	connected bool   // a connection that takes locks is open
	readOnly  bool   // the file is on a read-only mount

	// mayOweTidy says that a read may have kept the application's last close from removing the -wal.
	mayOweTidy bool

	file      *handle // claimed for this process, unless unclaimed
	fileInfo  fs.FileInfo
	fileID    string
	index     *handle
	indexInfo fs.FileInfo
	proof     proof
	synced    struct{ file, folder fs.FileInfo } // as they were before their last sync
	appending bool                               // at the last look, another connection held the lock for writing to the -wal
}

// open opens a file, and claims it for this process. The handles must be released.
func (h *handles) open(path string) error {
	h.path, h.fileID = path, platform.FileID(path)
	h.readOnly = onReadOnlyMount(path)
	open := func(path string) (*handle, error) { return openClaimed(path, h.access()) }
	if h.unclaimed {
		open = openMarked
	}
	file, err := open(path)
	if err != nil {
		return err
	}
	if h.fileInfo, err = file.Stat(); err != nil {
		closeClaimed(file)
		return err
	}
	h.file = file
	return nil
}

// access returns the flag with which the file and its -shm are opened.
func (h *handles) access() int {
	if h.readOnly {
		return os.O_RDONLY
	}
	return os.O_RDWR
}

// same reports whether info describes the open file.
func (h *handles) same(info fs.FileInfo) bool { return h.file != nil && os.SameFile(h.fileInfo, info) }

// checkInPlace returns errReplaced unless the open file and its -shm still have their names. SQLite
// finds the -wal by name, so a connection to a replaced file could use the -wal of its successor.
// Call it while the connection is open.
func (h *handles) checkInPlace() error {
	indexReplaced := h.connected && h.index != nil && !leadsTo(h.path+"-shm", h.indexInfo)
	if indexReplaced || !leadsTo(h.path, h.fileInfo) {
		return errReplaced
	}
	return nil
}

// leadsTo reports whether a path leads to the file that info describes.
func leadsTo(path string, info fs.FileInfo) bool {
	now, err := identify(path)
	return err == nil && os.SameFile(now, info)
}

func (h *handles) stamp() stamp { return stampOf(h.path) }

// isWAL reports whether the file's header says that it has a write-ahead log.
func (h *handles) isWAL() bool {
	var version [1]byte // stays 0 without a file
	_, _ = h.file.ReadAt(version[:], 18)
	return version[0] == 2
}

// look reads the current state of the files, and collects proof of shared locks. An
// unreadable file gives empty values.
func (h *handles) look() (l look) {
	if info, err := identify(h.name); err == nil {
		l.elsewhere = !h.same(info)
	}
	if h.file != nil {
		_, _ = h.file.ReadAt(l.counter[:], 24)
	}
	indexed := h.openIndex()
	h.appending = h.walLocked() // before the index, so that a commit shows in at least one of them
	if indexed {
		_, _ = h.index.ReadAt(l.index[:], 0)
	}
	l.stamp = h.noteOtherLocks()
	return l
}

// openIndex opens the current -shm, and reports whether there is one.
func (h *handles) openIndex() bool {
	info, err := identify(h.path + "-shm")
	if h.index != nil && !h.connected && (err != nil || !os.SameFile(h.indexInfo, info)) {
		h.closeIndex()
	}
	if err != nil {
		return false
	}
	if h.index == nil {
		if index, err := openHandle(h.path+"-shm", h.access()); err == nil {
			h.index, h.indexInfo = index, info
		}
	}
	return err == nil && h.index != nil
}

func (h *handles) closeIndex() {
	if h.index != nil {
		_ = h.index.Close()
	}
	h.index, h.indexInfo = nil, nil
}

// release closes all, gives the claim up, and forgets the proof.
func (h *handles) release() {
	h.closeIndex()
	if h.file != nil {
		closeClaimed(h.file)
	}
	h.file = nil
	h.fileInfo = nil
	h.proof = proof{}
	h.synced.file, h.synced.folder = nil, nil
	h.mayOweTidy = false
}
