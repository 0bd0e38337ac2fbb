package pages

import (
	"io"
	"math/bits"
)

// WALHeaderSize is the size of the header of a -wal. The first frame follows it.
const WALHeaderSize = 32

const walMagic = 0x377f0682 // The lowest bit varies with the byte order of the checksums.

// WALSalts identify one pass through a -wal. Each restart adds 1 to the first.
type WALSalts [2]uint32

func saltsIn(b []byte) WALSalts { return WALSalts{bigEndian.Uint32(b), bigEndian.Uint32(b[4:])} }

// WALHeader is the header of a -wal.
type WALHeader [WALHeaderSize]byte

// ReadWALHeader returns io.EOF if the file is shorter than a header.
func ReadWALHeader(wal io.ReaderAt) (header WALHeader, err error) {
	_, err = wal.ReadAt(header[:], 0)
	return header, err
}

// IsValid reports whether the magic number and the page size are such that SQLite looks for frames.
func (h WALHeader) IsValid() bool {
	size := h.pageSize()
	return bigEndian.Uint32(h[:])&^1 == walMagic && size >= minPageSize && size <= maxPageSize && bits.OnesCount32(size) == 1
}

// Salts returns those of the current pass.
func (h WALHeader) Salts() WALSalts { return saltsIn(h[16:]) }

func (h WALHeader) pageSize() uint32 { return bigEndian.Uint32(h[8:]) }

// frameHeader is the header of a WAL frame. Its checksum also covers all earlier frames.
type frameHeader [24]byte

func (h frameHeader) salts() WALSalts { return saltsIn(h[8:]) }

func frameSize(pageSize uint32) int64 { return int64(pageSize) + int64(len(frameHeader{})) }

// ReadFrameSalts returns the salts of the frame that follows as many frames as fit into some bytes.
func ReadFrameSalts(wal io.ReaderAt, pageSize uint32, bytes int64) (WALSalts, error) {
	var header frameHeader
	_, err := wal.ReadAt(header[:], WALHeaderSize+bytes/frameSize(pageSize)*frameSize(pageSize))
	return header.salts(), err
}
