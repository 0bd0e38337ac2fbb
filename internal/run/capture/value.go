package capture

import (
	"crypto/sha256"
	"database/sql/driver"
	"encoding/binary"
	"math"
)

// This file packs SQLite's values into bytes, which a scan compares without converting them.
// The copy is stored in this form, so it must not change.

// maxValueBytes is the size above which a text or a BLOB is replaced by its digest.
const maxValueBytes = 64 << 10

// digest stands for a value that is too large for an event.
type digest struct {
	size int
	sum  [sha256.Size]byte
}

func digestOf(b []byte) digest { return digest{len(b), sha256.Sum256(b)} }

// unknownValue is the value of a dropped column in a row that was created after the drop.
type unknownValue struct{}

// The first byte of a packed value is a tag for its type.
const (
	tagNull    = 'n'
	tagInteger = 'i' // A varint follows.
	tagReal    = 'r' // Eight bytes follow.
	tagText    = 't' // A length and the bytes follow.
	tagBlob    = 'b' // A length and the bytes follow.
	tagDigest  = 'd' // A length and a SHA-256 follow.
	tagUnknown = 'u'
)

// pack appends an SQLite value to b in the copy's binary format: a tag for its type, and then its
// bytes. A large value is replaced by its digest (size and SHA-256), unless keepLarge is set.
func pack(b []byte, v any, keepLarge bool) []byte {
	switch v := v.(type) {
	case int64:
		return binary.AppendVarint(append(b, tagInteger), v)
	case float64:
		return binary.BigEndian.AppendUint64(append(b, tagReal), math.Float64bits(v))
	case string:
		return packBytes(b, tagText, v, keepLarge)
	case []byte:
		return packBytes(b, tagBlob, v, keepLarge)
	case digest:
		return append(binary.AppendUvarint(append(b, tagDigest), uint64(v.size)), v.sum[:]...)
	case unknownValue:
		return append(b, tagUnknown)
	}
	return append(b, tagNull)
}

func packBytes[T string | []byte](b []byte, tag byte, v T, keepLarge bool) []byte {
	if len(v) > maxValueBytes && !keepLarge {
		return pack(b, digestOf([]byte(v)), keepLarge)
	}
	return append(binary.AppendUvarint(append(b, tag), uint64(len(v))), v...)
}

// unpack decodes a sequence of packed values. It stops at the first damaged value.
func unpack(b []byte) (values []any) {
	for len(b) > 0 {
		v, n := unpackOne(b[0], b[1:])
		if n < 0 {
			break
		}
		values = append(values, v)
		b = b[1+n:]
	}
	return values
}

// unpackOne decodes one value of the copy's binary format. tag is its type, and b begins with its
// bytes. n is the number of bytes that it has read, and is negative if the value is damaged.
func unpackOne(tag byte, b []byte) (v any, n int) {
	size, varintLen := binary.Uvarint(b) // A digest, a text and a BLOB begin with their size.
	switch {
	case tag == tagNull:
		return nil, 0
	case tag == tagUnknown:
		return unknownValue{}, 0
	case tag == tagReal && len(b) >= 8:
		return math.Float64frombits(binary.BigEndian.Uint64(b)), 8
	case varintLen <= 0: // All remaining types start with a varint.
		return nil, -1
	case tag == tagInteger:
		return binary.Varint(b)
	case tag == tagDigest && len(b) >= varintLen+sha256.Size:
		return digest{int(size), [sha256.Size]byte(b[varintLen:])}, varintLen + sha256.Size
	case size > uint64(len(b)-varintLen): // The text or BLOB is cut off.
		return nil, -1
	case tag == tagText:
		return string(b[varintLen:][:size]), varintLen + int(size)
	case tag == tagBlob:
		return b[varintLen:][:size], varintLen + int(size)
	}
	return nil, -1
}

// packAll packs values without replacing any by a digest. Keys must be packed this way.
func packAll[T any](values []T) (b []byte) {
	for _, v := range values {
		b = pack(b, v, true)
	}
	return b
}

// packedRow is a row's position and its packed values. The first keyLen bytes of values are the key.
type packedRow struct {
	position, values []byte
	keyLen           int
}

func (r packedRow) key() []byte { return r.values[:r.keyLen] }

// rowBuffer is a list of rows in one buffer, so that a scan allocates little.
type rowBuffer struct {
	data []byte
	ends []rowEnd
}

// rowEnd holds the offsets in the buffer at which a row's position, key and values end.
type rowEnd struct{ position, key, values int }

func (b *rowBuffer) len() int { return len(b.ends) }

// at returns row i, without copying it. The rows lie back to back in b.data. Each has three parts:
// its position in the table, its key values, and its other values. b.ends[i] has the offset at
// which each part ends.
func (b *rowBuffer) at(i int) packedRow {
	start, endOf := 0, b.ends[i]
	if i > 0 {
		start = b.ends[i-1].values
	}
	return packedRow{
		position: b.data[start:endOf.position],
		values:   b.data[endOf.position:endOf.values],
		keyLen:   endOf.key - endOf.position,
	}
}

// add appends a row to the buffer: its position in the table, and then its encoded values. The
// first keyCount values are the key, which is never replaced by a hash, however large it is.
func (b *rowBuffer) add(position []byte, values []driver.Value, keyCount int) {
	b.data = append(b.data, position...)
	end := rowEnd{position: len(b.data)}

	for i, v := range values {
		isKey := i < keyCount
		b.data = pack(b.data, v, isKey)
		if isKey {
			end.key = len(b.data)
		}
	}

	end.values = len(b.data)
	b.ends = append(b.ends, end)
}

func (b *rowBuffer) reset() { b.data, b.ends = b.data[:0], b.ends[:0] }
