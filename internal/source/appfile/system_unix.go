//go:build unix

package appfile

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"outlog/internal/source/intake"
	"outlog/store"
)

// syncAccess is the access that a file needs to be synced.
const syncAccess = os.O_RDONLY

// removesInPauses says that rows are deleted only while the application is idle.
const removesInPauses = false

// handle is one of the application's files, which stays open.
type handle = os.File

// identify is os.Stat for os.SameFile.
func identify(path string) (os.FileInfo, error) { return os.Stat(path) }

func openHandle(path string, access int) (*handle, error) { return os.OpenFile(path, access, 0) }

func syncHandle(h *handle) error { return syncs.data(h) }

// setOwn and getOwn are F_OFD_SETLK and F_OFD_GETLK. Their locks belong to one open file, so SQLite
// does not release them with its own. Package unix defines them for Linux only.
var setOwn, getOwn = func() (int, int) {
	if runtime.GOOS == "linux" {
		return 37, 36
	}
	return 90, 92 // of macOS; other systems refuse them
}()

// claimedByte is the byte that an outlog process locks to claim the file, far above the
// bytes that SQLite locks. The lock goes with the file, whatever path leads to it, and
// the kernel releases it when the process ends.
const claimedByte = 0x7fffffff_00000000

// openClaimed opens the file and locks out other outlog processes.
func openClaimed(path string, access int) (*os.File, error) {
	f, err := os.OpenFile(path, access, 0)
	if err != nil {
		return nil, err
	}
	l := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: claimedByte, Len: 1}
	if access == os.O_RDONLY { // such a descriptor can only share the lock, so it must look for others
		l.Type = unix.F_RDLCK
	}
	err = unix.FcntlFlock(f.Fd(), setOwn, &l)
	if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EACCES) || isLocked(f, getOwn, unix.F_WRLCK, claimedByte, 1) {
		closeClaimed(f)
		return nil, ownedError(path)
	}
	return f, nil // without such locks, every process may read
}

// markedByte is the byte that `outlog trim` locks, so that its writes prove nothing about the
// application.
const markedByte = claimedByte + 1

// openMarked opens the file for a command that writes alongside the process with the claim.
func openMarked(path string) (*os.File, error) {
	f, err := os.Open(path)
	if err == nil { // without such locks, nothing is marked
		_ = unix.FcntlFlock(f.Fd(), setOwn, &unix.Flock_t{Type: unix.F_RDLCK, Whence: io.SeekStart, Start: markedByte, Len: 1})
	}
	return f, err
}

// closeClaimed ends the claim or the mark, and closes the file. Closing alone would leave both with a
// child process that is being started, which shares the descriptor until it runs its program.
func closeClaimed(f *os.File) {
	_ = unix.FcntlFlock(f.Fd(), setOwn, &unix.Flock_t{Type: unix.F_UNLCK, Whence: io.SeekStart, Start: claimedByte, Len: markedByte - claimedByte + 1})
	_ = f.Close()
}

// marked reports whether such a command has the file open.
func (h *handles) marked() bool { return isLocked(h.file, getOwn, unix.F_WRLCK, markedByte, 1) }

// isLocked reports whether another owner has a lock on a range that excludes one of this kind.
func isLocked(f *os.File, command int, kind int16, start, count int64) bool {
	l := unix.Flock_t{Type: kind, Whence: io.SeekStart, Start: start, Len: count}
	return f != nil && unix.FcntlFlock(f.Fd(), command, &l) == nil && l.Type != unix.F_UNLCK
}

// writeLocked reports whether another connection is writing with SQLite's default locks.
func (h *handles) writeLocked() bool {
	return isLocked(h.file, getLock, unix.F_RDLCK, lockBytes, lockByteCount) || isLocked(h.index, getLock, unix.F_RDLCK, writing, writingCount)
}

// walLocked reports whether another connection has a write transaction open in WAL mode.
func (h *handles) walLocked() bool { return isLocked(h.index, getLock, unix.F_RDLCK, writing, 1) }

// seesLocks reports whether the locks of other programs can be told from those of outlog's connection.
func (h *handles) seesLocks() bool { return true }

// othersConnected reports whether another connection holds a lock that it keeps for as long as it
// has a file in WAL mode open. It uses the -shm of the last openIndex.
func (h *handles) othersConnected() bool {
	if h.connected { // F_GETLK ignores this process, whose connection holds the same lock
		return isLocked(h.index, unix.F_GETLK, unix.F_WRLCK, connected, 1)
	}
	return isLocked(h.file, getLock, unix.F_WRLCK, lockBytes, lockByteCount)
}

// othersClose reports whether another connection has the whole file locked. In WAL mode, the last
// connection does that while it closes.
func (h *handles) othersClose() bool {
	return isLocked(h.file, getLock, unix.F_RDLCK, shared, sharedCount)
}

// othersRead reports whether another program reads a file with a rollback journal. Our own
// connection must not be reading.
func (h *handles) othersRead() bool {
	return isLocked(h.file, getLock, unix.F_WRLCK, shared, sharedCount)
}

// removeFromWAL deletes rows from a file with a write-ahead log. It takes the
// locks of all readers: it gets them only if no other process reads, and until it gives
// them back SQLite makes new readers wait, whatever their busy timeout is.
func (f *File) removeFromWAL(ctx context.Context, rows []intake.Place) (deleted, examined int, err error) {
	tx, err := f.conn.BeginTx(ctx, nil)
	if err != nil {
		return 0, 0, err
	}
	defer tx.Rollback()                              // does nothing after Commit
	query, examined, err := f.removal(ctx, tx, rows) // this reads, so our own connection takes its lock
	if err != nil {
		return 0, examined, err
	}
	if query == "" {
		return 0, examined, nil
	}
	if !f.handles.holdReaders() {
		return 0, 0, errReaders
	}
	defer f.handles.admitReaders()
	// An idle application is very unlikely to begin in the moment without the locks, and
	// would otherwise keep its rows until its next commit.
	if f.handles.losesReaders() && !f.appIsIdle() {
		return 0, 0, errReaders
	}
	n, err := store.Affected(tx.ExecContext(ctx, query))
	if err != nil {
		return 0, 0, errors.Join(err, tx.Rollback())
	}
	return int(n), examined, tx.Commit()
}

// Numbers in -shm: frames of the write-ahead log, and how many of them are in the database
// file.
const frames, framesInFile = 16, 96

// holdReaders takes the read marks unless another process has one. Locks on -shm belong
// to the process, so that of its own connection is no obstacle.
func (h *handles) holdReaders() bool { return h.index != nil && h.lockReadMarks(unix.F_WRLCK) }

// losesReaders reports whether the next commit would release the read marks for a moment,
// while another process has a connection: SQLite does that when it resets the write-ahead
// log, once all of it is in the database file. The next commit of the other program ends
// this state.
func (h *handles) losesReaders() bool {
	var b [framesInFile + 4]byte
	if _, err := h.index.ReadAt(b[:], 0); err != nil {
		return true
	}
	return binary.NativeEndian.Uint32(b[frames:]) == binary.NativeEndian.Uint32(b[framesInFile:]) && h.othersConnected()
}

func (h *handles) admitReaders() { h.lockReadMarks(unix.F_UNLCK) }

func (h *handles) lockReadMarks(kind int16) bool {
	l := unix.Flock_t{Type: kind, Whence: io.SeekStart, Start: readMarks, Len: readMarkCount}
	return unix.FcntlFlock(h.index.Fd(), unix.F_SETLK, &l) == nil
}

// Capacity returns how many Files the process can follow, and still have descriptors for its log, its
// listener, and so many connections of its targets. Those are rarely all open, so the Files get at least a quarter.
func Capacity(connections int) int {
	const own = 64
	var limit unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil {
		return math.MaxInt
	}
	each := 2 // the file and its -shm
	if runtime.GOOS != "linux" {
		each += 4 // kqueue opens those too, and the -wal and the folder
	}
	all := int(min(limit.Cur, math.MaxInt32))
	return max(all-max(all/4, own+connections), all/4) / each
}
