package broker

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// The server stores a stream's messages as records in block files. A record with headers has these fields:
//
//	length (4) | sequence (8) | time (8) | subject length (2) | subject | header length (4) | headers | payload | checksum (8)
//
// The checksum leaves out the header length. If that is wrong, the server still counts the message, but skips it
// or delivers it with a wrong payload.
const (
	sequenceOffset      = 4
	subjectLengthOffset = 20
	subjectOffset       = 22
	headerLengthBytes   = 4

	hasHeadersFlag = 1 << 31 // a bit of the record's length
)

// truncateDamagedBlocks cuts each block of a stream before its first record with a wrong header length. The server
// does the same for a wrong checksum, and the relay then publishes the lost events again.
func (d storeDir) truncateDamagedBlocks(stream string) error {
	var block bytes.Buffer // One buffer for all blocks halves the time.
	for _, number := range d.blockNumbers(stream) {
		path := d.blockPath(stream, number)
		if err := readBlock(path, &block); err != nil {
			continue // The server meets the same error, and a start that keeps failing quarantines the store.
		}

		if offset, found := findWrongHeaderLength(block.Bytes()); found {
			if err := os.Truncate(path, int64(offset)); err != nil {
				return err
			}
		}
	}
	return nil
}

// blockNumbers returns the numbers of a stream's blocks, the oldest first.
func (d storeDir) blockNumbers(stream string) (numbers []int) {
	names, _ := fs.Glob(os.DirFS(d.messagesPath(stream)), "*.blk") // Glob fails only if the pattern is malformed.
	for _, name := range names {
		if number, err := strconv.Atoi(strings.TrimSuffix(name, ".blk")); err == nil {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	return numbers
}

func (d storeDir) blockPath(stream string, number int) string {
	return filepath.Join(d.messagesPath(stream), fmt.Sprintf("%d.blk", number))
}

// readBlock replaces the buffer's content with the file's.
func readBlock(path string, block *bytes.Buffer) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()

	block.Reset()
	_, err = block.ReadFrom(file)
	return err
}

// findWrongHeaderLength returns the offset of the first record with a wrong header length. It stops at a record
// that does not fit the block, which the server finds by itself.
func findWrongHeaderLength(block []byte) (offset int, found bool) {
	for offset+subjectOffset <= len(block) {
		lengthField := binary.LittleEndian.Uint32(block[offset:])
		length := int(lengthField &^ hasHeadersFlag)
		if length < subjectOffset || length > len(block)-offset {
			break
		}

		if lengthField&hasHeadersFlag != 0 && hasWrongHeaderLength(block[offset:offset+length]) {
			return offset, true
		}
		offset += length
	}
	return 0, false
}

// hasWrongHeaderLength reports whether a record's headers lack their closing empty line where its header length
// says that they end. Damage that hides their start is left to the server's checksum.
func hasWrongHeaderLength(record []byte) bool {
	lengthOffset := subjectOffset + int(binary.LittleEndian.Uint16(record[subjectLengthOffset:]))
	headersAndRest := record[min(lengthOffset+headerLengthBytes, len(record)):]
	if !bytes.HasPrefix(headersAndRest, []byte("NATS/1.0")) {
		return false
	}

	length := binary.LittleEndian.Uint32(record[lengthOffset:])
	return length > uint32(len(headersAndRest)) || !bytes.HasSuffix(headersAndRest[:length], []byte("\r\n\r\n"))
}
