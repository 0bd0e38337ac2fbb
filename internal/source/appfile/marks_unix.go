//go:build unix

package appfile

import (
	"encoding/binary"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// seesLocks says that writeLocked works on this system.
const seesLocks = true

// removesWithWAL says that holdReaders works on this system.
const removesWithWAL = true

// Bytes of -shm that SQLite locks: two to write and to checkpoint, five read marks to read, and
// one for as long as a connection is open.
const writing, writingCount, readMarks, readMarkCount, connected = 120, 2, 123, 5, 128

// Bytes of the database file that SQLite locks exclusively to write with a rollback journal.
// Readers lock some of them too, but never exclusively.
const lockBytes, lockByteCount = 0x40000000, 512

// isHeld reports whether another owner has a lock on a range that excludes one of this kind.
func isHeld(f *os.File, command int, kind int16, start, count int64) bool {
	l := unix.Flock_t{Type: kind, Whence: io.SeekStart, Start: start, Len: count}
	return f != nil && unix.FcntlFlock(f.Fd(), command, &l) == nil && l.Type != unix.F_UNLCK
}

// writeLocked reports whether another connection is writing with SQLite's default locks.
func (h *handles) writeLocked() bool {
	return isHeld(h.file, getLock, unix.F_RDLCK, lockBytes, lockByteCount) || isHeld(h.index, getLock, unix.F_RDLCK, writing, writingCount)
}

// walLocked reports whether another connection has a write transaction open in WAL mode.
func (h *handles) walLocked() bool { return isHeld(h.index, getLock, unix.F_RDLCK, writing, 1) }

// othersConnected reports whether another connection holds a lock that it keeps for as long as it
// has a file in WAL mode open. It uses the -shm of the last openIndex.
func (h *handles) othersConnected() bool {
	if h.connected { // F_GETLK ignores this process, whose connection holds the same lock
		return isHeld(h.index, unix.F_GETLK, unix.F_WRLCK, connected, 1)
	}
	return isHeld(h.file, getLock, unix.F_WRLCK, lockBytes, lockByteCount)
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
