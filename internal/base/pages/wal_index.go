package pages

import (
	"bytes"
	"encoding/binary"
	"io"
)

// This file reads the WAL index, which is the content of the -shm. Its numbers are in the machine's byte order.

// The index starts with two copies of its header. A writer updates one after the other.
const (
	walIndexHeaderSize = 48
	isInitOffset       = 12
	frameCountOffset   = 16
	saltsOffset        = 32
)

// Each block of the index begins with the page numbers of its frames. In the first block, the
// headers take the place of the first 34 numbers.
const (
	walIndexBlockSize = 32768
	slotsPerBlock     = 4096
	slotsOfHeaders    = 34
)

// walPosition is the end of a commit in the -wal.
type walPosition struct {
	salts      WALSalts
	frameCount int64
}

// positionIn returns the end of the latest commit according to one copy of the header.
func positionIn(header []byte) walPosition {
	return walPosition{
		salts:      saltsIn(header[saltsOffset:]),
		frameCount: int64(binary.NativeEndian.Uint32(header[frameCountOffset:])),
	}
}

// committedPosition returns the end of the latest commit. ok is false if the index is missing, is
// being built, or its header is being written.
func committedPosition(walIndex []byte) (position walPosition, ok bool) {
	if len(walIndex) < 2*walIndexHeaderSize {
		return walPosition{}, false
	}

	header := walIndex[:walIndexHeaderSize]
	secondCopy := walIndex[walIndexHeaderSize : 2*walIndexHeaderSize]
	return positionIn(header), header[isInitOffset] == 1 && bytes.Equal(header, secondCopy)
}

// readCommittedPosition is like committedPosition, and reads the headers from the -shm.
func readCommittedPosition(shm io.ReaderAt) (position walPosition, ok bool) {
	var headers [2 * walIndexHeaderSize]byte
	n, _ := shm.ReadAt(headers[:], 0)
	return committedPosition(headers[:n])
}

// visitFrames calls visit for the frames in (after, through], in order and with their page numbers.
// It needs one read for each block of the index, and none of the -wal.
func visitFrames(shm io.ReaderAt, after, through int64, visit func(frame int64, page uint32)) error {
	for frame := after; frame < through; {
		block, slot := (frame+slotsOfHeaders)/slotsPerBlock, (frame+slotsOfHeaders)%slotsPerBlock
		numbers := make([]byte, pageNumberSize*min(slotsPerBlock-slot, through-frame))
		if _, err := shm.ReadAt(numbers, block*walIndexBlockSize+pageNumberSize*slot); err != nil {
			return err
		}

		for ; len(numbers) > 0; numbers = numbers[pageNumberSize:] {
			frame++
			visit(frame, binary.NativeEndian.Uint32(numbers))
		}
	}
	return nil
}
