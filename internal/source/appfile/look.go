package appfile

import (
	"encoding/binary"
	"io/fs"
	"os"
	"time"

	"outlog/internal/base/platform"
)

// fileStamp has the sizes and modification times of the file and its -wal, so it changes with each
// write. An empty -wal counts as missing, because every reader creates one.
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

// isUnchangedFor reports whether the last write is more than d ago.
func (s stamp) unchangedFor(d time.Duration) bool {
	// A time in whole seconds comes from a file system whose resolution may be two seconds.
	if s.latest().Nanosecond() == 0 {
		d += 2 * time.Second
	}
	return time.Since(s.latest()).Abs() > d
}

// fileState holds the values that reveal another connection's commit, and can be read without a lock.
type look struct {
	stamp
	counter   [4]byte  // From the database header. It changes with each commit in rollback mode.
	index     [48]byte // It changes with each commit in WAL mode.
	elsewhere bool     // The configured path no longer leads to the open file.
}

// commitCountOffset is where the -shm stores the number of commits since it was built.
const commits = 8

// Offsets and values in SQLite's database header.
const (
	writeVersionOffset  = 18
	writeVersionWAL     = 2
	changeCounterOffset = 24
)

// normalized returns the state without the header of a -shm that has no commits. A connection
// creates such a -shm by merely opening the file, which must not look like a commit.
func (l look) commits() look {
	if l.walSize == 0 && binary.NativeEndian.Uint32(l.index[commits:]) == 0 {
		clear(l.index[:])
	}
	return l
}

// fileHandles holds descriptors of the file and its -shm, through which outlog observes commits and
// locks. The system may drop SQLite's locks on a file when any descriptor of that file is closed,
// so neither descriptor is closed while a connection is open.
type handles struct {
	name      string
	path      string // With symbolic links resolved. SQLite's companion files are next to it.
	unclaimed bool   // Set for `outlog trim`, which runs while another process has the claim.
	connected bool   // outlog has a connection open that takes locks.
	readOnly  bool

	// mayNeedCleanup is true if a read may have kept the application from removing the -wal when
	// it closed the file.
	mayOweTidy bool

	file      *handle
	fileInfo  fs.FileInfo
	fileID    string
	index     *handle
	indexInfo fs.FileInfo
	proof     proof

	// lastSync describes the file and its folder as they were just before their last sync.
	synced struct{ file, folder fs.FileInfo }

	// hasWALWriter is true if another connection held the WAL write lock at the last readState.
	appending bool
}

// open opens a file, and claims it for this process. Any previous file must have been released.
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

// checkNotReplaced returns errReplaced unless the open file and its -shm are still at their paths.
// SQLite finds the -wal by name, so a connection to a replaced file could use the new file's -wal.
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
	if err != nil {
		return false
	}
	return os.SameFile(now, info)
}

func (h *handles) stamp() stamp { return stampOf(h.path) }

// isWAL reports whether the file's header says that it has a write-ahead log.
func (h *handles) isWAL() bool {
	var version [1]byte // It stays 0 if the file cannot be read.
	_, _ = h.file.ReadAt(version[:], writeVersionOffset)
	return version[0] == writeVersionWAL
}

// readState returns the current state of the files, and updates the lock proof. Values that cannot
// be read are zero.
func (h *handles) look() (l look) {
	if info, err := identify(h.name); err == nil {
		l.elsewhere = !h.same(info)
	}
	if h.file != nil {
		_, _ = h.file.ReadAt(l.counter[:], changeCounterOffset)
	}

	// The lock is checked before the header is read, so that a commit shows in at least one of them.
	indexed := h.openIndex()
	h.appending = h.walLocked()
	if indexed {
		_, _ = h.index.ReadAt(l.index[:], 0)
	}

	l.stamp = h.noteOtherLocks()
	return l
}

// openSHM opens the current -shm, and reports whether it is open. The handle of a deleted or
// replaced -shm is closed first, unless a connection would lose its locks that way.
func (h *handles) openIndex() bool {
	mayClose := h.index != nil && !h.connected
	info, err := identify(h.path + "-shm")
	if err != nil {
		if mayClose {
			h.closeIndex()
		}
		return false
	}
	if mayClose && !os.SameFile(h.indexInfo, info) {
		h.closeIndex()
	}

	if h.index == nil {
		if index, err := openHandle(h.path+"-shm", h.access()); err == nil {
			h.index, h.indexInfo = index, info
		}
	}
	return h.index != nil
}

func (h *handles) closeIndex() {
	if h.index != nil {
		_ = h.index.Close()
	}
	h.index, h.indexInfo = nil, nil
}

// release closes both descriptors, gives up the claim, and forgets the lock proof.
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
