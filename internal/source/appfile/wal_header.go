package appfile

import (
	"encoding/binary"
	"errors"
	"io"
	"math/bits"
	"os"
)

// Sizes, offsets and values in the header of a -wal.
const (
	walHeaderSize     = 32
	walMagic          = 0x377f0682 // The lowest bit varies with the byte order of the checksums.
	walPageSizeOffset = 8

	minPageSize = 512
	maxPageSize = 65536
)

// walMayHaveCommits reports whether SQLite would search the -wal for commits. It ignores a -wal that
// ends with its header, or whose header is invalid, and a power cut can leave either.
//
// modePrivateIndex cannot read such a file. SQLite takes the header that it has ignored for a sign of
// a new writer, and tries again for ten seconds before it fails with SQLITE_PROTOCOL.
func (h *fileHandles) walMayHaveCommits(stamp fileStamp) bool {
	if stamp.walSize <= walHeaderSize {
		return false
	}

	// SQLite holds no locks on this file, so closing it is safe.
	wal, err := openHandle(h.path+"-wal", os.O_RDONLY)
	if err != nil {
		return true // SQLite reports the error, if it lasts.
	}
	defer wal.Close()

	var header [walHeaderSize]byte
	if _, err := wal.ReadAt(header[:], 0); err != nil {
		return !errors.Is(err, io.EOF)
	}

	magic := binary.BigEndian.Uint32(header[:]) &^ 1
	pageSize := binary.BigEndian.Uint32(header[walPageSizeOffset:])
	isPageSizeValid := pageSize >= minPageSize && pageSize <= maxPageSize && bits.OnesCount32(pageSize) == 1
	return magic == walMagic && isPageSizeValid
}
