package broker

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"os"
	"slices"

	"github.com/minio/highwayhash"
)

// compressedPrefix begins a block that the server has compressed, because an operator has asked for that.
const compressedPrefix = "cmp"

// removeBlocksIfFirstIsDamaged removes all blocks of a stream whose very first record is damaged, so that the relay
// publishes their events again. The server would drop only the first block, which looks as if its messages had expired.
func (d storeDir) removeBlocksIfFirstIsDamaged(stream string) error {
	numbers := d.blockNumbers(stream)
	if len(numbers) < 2 { // Without its only block, the stream has lost its tail, which the relay notices.
		return nil
	}

	first, err := os.ReadFile(d.blockPath(stream, numbers[0]))
	if err != nil {
		return nil // The server meets the same error.
	}
	key := sha256.Sum256(fmt.Appendf(nil, "%s-%d", stream, numbers[0]))
	if bytes.HasPrefix(first, []byte(compressedPrefix)) || beginsWithIntactRecord(first, key[:]) {
		return nil
	}

	// The first block goes last, so that the next start continues after a crash.
	for _, number := range slices.Backward(numbers) {
		if err := os.Remove(d.blockPath(stream, number)); err != nil {
			return err
		}
	}
	return nil
}

// beginsWithIntactRecord reports whether a block's first record is whole, and matches its checksum under a key.
func beginsWithIntactRecord(block, key []byte) bool {
	if len(block) < subjectOffset {
		return false
	}
	lengthField := binary.LittleEndian.Uint32(block)
	length := int(lengthField &^ hasHeadersFlag)
	checksumOffset := length - highwayhash.Size64

	subjectEnd := subjectOffset + int(binary.LittleEndian.Uint16(block[subjectLengthOffset:]))
	contentOffset := subjectEnd
	if lengthField&hasHeadersFlag != 0 {
		contentOffset += headerLengthBytes
	}
	if length > len(block) || contentOffset > checksumOffset {
		return false
	}

	covered := slices.Concat(
		block[sequenceOffset:subjectLengthOffset], block[subjectOffset:subjectEnd], block[contentOffset:checksumOffset])
	return highwayhash.Sum64(covered, key) == binary.LittleEndian.Uint64(block[checksumOffset:])
}
