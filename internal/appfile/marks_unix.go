//go:build unix

package appfile

import (
	"encoding/binary"
	"io"

	"golang.org/x/sys/unix"
)

// removesWithWAL says that holdReaders works on this system.
const removesWithWAL = true

// Bytes of -shm that SQLite locks: the five read marks to read, and one for as long as a
// connection is open.
const readMarks, readMarkCount, connected = 123, 5, 128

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
	if binary.NativeEndian.Uint32(b[frames:]) != binary.NativeEndian.Uint32(b[framesInFile:]) {
		return false
	}
	l := unix.Flock_t{Type: unix.F_WRLCK, Whence: io.SeekStart, Start: connected, Len: 1}
	err := unix.FcntlFlock(h.index.Fd(), unix.F_GETLK, &l)
	return err != nil || l.Type != unix.F_UNLCK
}

func (h *handles) admitReaders() { h.lockReadMarks(unix.F_UNLCK) }

func (h *handles) lockReadMarks(kind int16) bool {
	l := unix.Flock_t{Type: kind, Whence: io.SeekStart, Start: readMarks, Len: readMarkCount}
	return unix.FcntlFlock(h.index.Fd(), unix.F_SETLK, &l) == nil
}
