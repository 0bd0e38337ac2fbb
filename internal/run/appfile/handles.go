package appfile

import (
	"encoding/binary"
	"io/fs"
	"os"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlitefile"
)

// fileState holds the values that reveal another connection's commit, and can be read without a
// lock.
type fileState struct {
	sqlitefile.Stamp
	changeCounter [4]byte  // From the database header. It changes with each commit in rollback mode.
	shmHeader     [48]byte // It changes with each commit in WAL mode.
	isReplaced    bool     // The configured path no longer leads to the open file.
}

// commitCountOffset is where the -shm stores the number of commits since it was built.
const commitCountOffset = 8

// Offsets and values in SQLite's database header.
const (
	writeVersionOffset  = 18
	writeVersionWAL     = 2
	changeCounterOffset = 24
)

// normalized returns the state with shmHeader cleared if the -shm has no commits. A connection
// creates such a -shm by merely opening the file, and that must not look like a commit.
func (s fileState) normalized() fileState {
	commitCount := binary.NativeEndian.Uint32(s.shmHeader[commitCountOffset:])
	if s.WALSize == 0 && commitCount == 0 {
		clear(s.shmHeader[:])
	}
	return s
}

// fileHandles holds descriptors of the file and its -shm, through which outlog observes commits and
// locks. The system may drop SQLite's locks on a file when any descriptor of that file is closed,
// so package platform closes them only once this process has no connection to the file.
type fileHandles struct {
	configuredPath  string
	path            string // With symbolic links resolved. SQLite's companion files are next to it.
	skipsClaim      bool   // Set for `outlog trim`, which runs while another process has the claim.
	isConnected     bool   // outlog has a connection open that takes locks.
	isReadOnlyMount bool

	// mayNeedCleanup is true if a read may have kept the application from removing the -wal when
	// it closed the file.
	mayNeedCleanup bool

	file     *handle
	fileInfo fs.FileInfo
	fileID   string
	shm      *handle
	shmInfo  fs.FileInfo
	proof    lockProof

	keptMarks uint8 // a bit for each read mark that the replica holds

	// lastSync describes the file and its folder as they were just before their last sync.
	lastSync struct{ file, folder fs.FileInfo }

	// hasWALWriter is true if another connection held the WAL write lock at the last readState.
	hasWALWriter bool
}

// open opens a file, and takes the claim: the lock that keeps other outlog processes from reading
// it. `outlog trim` skips the claim. Any previous file must have been released.
func (h *fileHandles) open(path string) error {
	h.path, h.fileID = path, platform.FileID(path)
	h.isReadOnlyMount = isOnReadOnlyMount(path)

	open := func(path string) (*handle, error) { return openClaimed(path, h.accessFlag()) }
	if h.skipsClaim {
		open = openForTrim
	}
	file, err := open(path)
	if err != nil {
		return err
	}

	if h.fileInfo, err = file.Stat(); err != nil {
		unlockAndClose(file)
		return err
	}
	h.file = file
	return nil
}

// accessFlag returns the flag with which the file and its -shm are opened.
func (h *fileHandles) accessFlag() int {
	if h.isReadOnlyMount {
		return os.O_RDONLY
	}
	return os.O_RDWR
}

// isSameFile reports whether info describes the open file.
func (h *fileHandles) isSameFile(info fs.FileInfo) bool {
	return h.file != nil && os.SameFile(h.fileInfo, info)
}

// checkNotReplaced returns errReplaced unless the open file and its -shm are still at their paths.
// SQLite finds the -wal by name, so a connection to a replaced file could use the new file's -wal.
// Call it while the connection is open.
func (h *fileHandles) checkNotReplaced() error {
	isSHMReplaced := h.isConnected && h.shm != nil && !leadsTo(h.path+"-shm", h.shmInfo)
	if isSHMReplaced || !leadsTo(h.path, h.fileInfo) {
		return errReplaced
	}
	return nil
}

// leadsTo reports whether a path leads to the file that info describes.
func leadsTo(path string, info fs.FileInfo) bool {
	current, err := statIdentity(path)
	if err != nil {
		return false
	}
	return os.SameFile(current, info)
}

func (h *fileHandles) stamp() sqlitefile.Stamp { return sqlitefile.ReadStamp(h.path) }

// isWAL reports whether the file's header says that it has a write-ahead log.
func (h *fileHandles) isWAL() bool {
	var version [1]byte // It stays 0 if the file cannot be read.
	_, _ = h.file.ReadAt(version[:], writeVersionOffset)
	return version[0] == writeVersionWAL
}

// readState reads the headers, sizes and modification times that change with a commit. Values that
// cannot be read are zero. It also records in h which locks other programs hold.
func (h *fileHandles) readState() (state fileState) {
	if info, err := statIdentity(h.configuredPath); err == nil {
		state.isReplaced = !h.isSameFile(info)
	}
	if h.file != nil {
		_, _ = h.file.ReadAt(state.changeCounter[:], changeCounterOffset)
	}

	// Check the WAL write lock before reading the -shm header. A committing writer then either still
	// holds that lock, or has already updated the -shm header.
	hasSHM := h.openSHM()
	h.hasWALWriter = h.isWALWriteLocked()
	if hasSHM {
		_, _ = h.shm.ReadAt(state.shmHeader[:], 0)
	}

	state.Stamp = h.updateProof()
	return state
}

// openSHM opens the current -shm as h.shm, and reports whether that worked. It closes the handle of
// a deleted or replaced -shm, but not while outlog is connected. Closing the handle would drop the
// connection's locks on that -shm.
func (h *fileHandles) openSHM() bool {
	if h.file == nil && h.shm == nil { // Only under the real path does closeSHM spare the locks of other connections.
		h.path = platform.RealPath(h.configuredPath)
	}

	mayClose := h.shm != nil && !h.isConnected
	info, err := statIdentity(h.path + "-shm")
	if err != nil {
		if mayClose {
			h.closeSHM()
		}
		return false
	}
	if mayClose && !os.SameFile(h.shmInfo, info) {
		h.closeSHM()
	}

	if h.shm == nil {
		if shm, err := openHandle(h.path+"-shm", h.accessFlag()); err == nil {
			h.shm, h.shmInfo = shm, info
		}
	}
	return h.shm != nil
}

func (h *fileHandles) closeSHM() {
	if h.shm != nil {
		platform.CloseSHM(h.path, h.shm)
	}
	h.shm, h.shmInfo = nil, nil
}

// release closes the file and its -shm, so that another outlog process may read them. It forgets
// everything that was observed about the file.
func (h *fileHandles) release() {
	h.closeSHM()
	if h.file != nil {
		unlockAndClose(h.file)
	}

	h.file = nil
	h.fileInfo = nil
	h.proof = lockProof{}
	h.lastSync.file, h.lastSync.folder = nil, nil
	h.mayNeedCleanup = false
}
