package copier

import (
	"encoding/binary"
	"os"

	"github.com/benbjohnson/litestream"
	"github.com/superfly/ltx"

	"outlog/internal/base/platform"
)

// Where the salts are in the header of a -wal, and in that of a frame.
const (
	headerSaltsOffset = 16
	frameSaltsOffset  = 8
)

// walSalts identify one pass through a -wal. Each restart adds 1 to the first.
type walSalts [2]uint32

func walPath(database string) string { return platform.RealPath(database) + "-wal" }

func saltsOf(h ltx.Header) walSalts { return walSalts{h.WALSalt1, h.WALSalt2} }

// walEnd returns the offset in the -wal up to which a copy has the commits.
func walEnd(h ltx.Header) int64 { return h.WALOffset + h.WALSize }

func readWALSalts(wal string) (walSalts, error) { return readSaltsAt(wal, headerSaltsOffset) }

// readSaltsAt may open the -wal, because SQLite has no locks on that file.
func readSaltsAt(wal string, offset int64) (walSalts, error) {
	file, err := os.Open(wal)
	if err != nil {
		return walSalts{}, err
	}
	defer file.Close()

	var bytes [8]byte
	if _, err := file.ReadAt(bytes[:], offset); err != nil {
		return walSalts{}, err
	}
	return walSalts{binary.BigEndian.Uint32(bytes[:]), binary.BigEndian.Uint32(bytes[4:])}, nil
}

// hasWALReached reports whether the pass of a copy has written beyond an offset. The size of the -wal does not say so,
// because SQLite reuses the file.
func hasWALReached(wal string, last ltx.Header, offset int64) bool {
	frameBytes := int64(litestream.WALFrameHeaderSize + last.PageSize)
	frameStart := litestream.WALHeaderSize + offset/frameBytes*frameBytes

	salts, err := readSaltsAt(wal, frameStart+frameSaltsOffset)
	if err != nil {
		return false
	}
	return salts == saltsOf(last)
}
