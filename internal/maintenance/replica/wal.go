package replica

import (
	"encoding/binary"
	"os"

	"outlog/internal/base/platform"
)

// The layout of a -wal. SQLite holds no locks on that file, so it can be opened and closed at any time.
const (
	walHeaderBytes = 32
	walSaltsOffset = 16

	frameHeaderBytes  = 24
	frameCommitOffset = 4 // The number there is 0, except in the last frame of a transaction.
	frameSaltsOffset  = 8
)

// salts identify one generation of a -wal. When SQLite restarts the -wal from its beginning, it increments the first,
// and chooses the second at random.
type salts [2]uint32

func saltsIn(b []byte) salts {
	return salts{binary.BigEndian.Uint32(b), binary.BigEndian.Uint32(b[4:])}
}

// follows reports whether s belongs to the generation directly after another one.
func (s salts) follows(earlier salts) bool { return s[0] == earlier[0]+1 }

func walPathOf(database string) string { return platform.Resolve(database) + "-wal" }

// isCurrentWAL reports whether a database's -wal is in the generation with these salts.
func isCurrentWAL(database string, s salts) bool {
	wal, err := os.Open(walPathOf(database))
	if err != nil {
		return false
	}
	defer wal.Close()
	return hasHeaderWith(wal, s)
}

func hasHeaderWith(wal *os.File, s salts) bool {
	var header [walHeaderBytes]byte
	if _, err := wal.ReadAt(header[:], 0); err != nil {
		return false
	}
	return saltsIn(header[walSaltsOffset:]) == s
}

// readFrame reports whether the frame at an offset belongs to the generation with these salts, and ends a transaction.
func readFrame(wal *os.File, offset int64, s salts) (belongs, isCommit bool) {
	var header [frameHeaderBytes]byte
	if _, err := wal.ReadAt(header[:], offset); err != nil {
		return false, false
	}
	return saltsIn(header[frameSaltsOffset:]) == s, binary.BigEndian.Uint32(header[frameCommitOffset:]) != 0
}

// tailState describes what follows the last frame that Litestream has copied from an earlier generation.
type tailState int

const (
	tailOverwritten tailState = iota
	tailEmpty
	tailHasCommits
	tailTruncated // A new Litestream copies the whole file then, so only a running one continues.
)

// readTail examines the rest of an earlier generation, which stays in the -wal until a later one is as long. next is the
// first LTX file of the later generation.
func readTail(database string, last cursor, next ltxFile) tailState {
	wal, err := os.Open(walPathOf(database))
	if err != nil {
		return tailOverwritten
	}
	defer wal.Close()

	frameBytes := frameHeaderBytes + next.pageBytes
	for offset := last.End; ; offset += frameBytes {
		belongs, isCommit := readFrame(wal, offset, last.Salts)
		if !belongs {
			break
		}
		if isCommit {
			return tailHasCommits
		}
	}

	// This comes second, because a writer that has not reached the last frame now has not passed it earlier.
	if isIntact, _ := readFrame(wal, last.End-frameBytes, last.Salts); isIntact {
		return tailEmpty
	}

	info, err := wal.Stat()
	if err != nil {
		return tailOverwritten
	}
	if info.Size() < last.End && hasHeaderWith(wal, next.Salts) {
		return tailTruncated
	}
	return tailOverwritten
}
