package capture

import (
	"crypto/sha256"
	"database/sql/driver"
	"encoding/binary"
	"math"
)

// This file packs SQLite's values into bytes, which a scan compares without converting them.
// The copy is stored in this form, so it must not change.

// maxValue is the size above which a text or a BLOB is replaced by its digest.
const maxValue = 64 << 10

// digest stands for a value that is too large for an event.
type digest struct {
	size int
	sum  [sha256.Size]byte
}

func digestOf(b []byte) digest { return digest{len(b), sha256.Sum256(b)} }

// unknown is the value of a dropped column in a row that is newer than the migration.
type unknown struct{}

// The first byte of a packed value.
const (
	isNull    = 'n'
	isInteger = 'i' // a varint follows
	isReal    = 'r' // eight bytes follow
	isText    = 't' // a length and the bytes follow
	isBlob    = 'b' // the same
	isDigest  = 'd' // a length and a SHA-256 follow
	isUnknown = 'u'
)

// pack appends a value. Unless whole is set, a large one becomes a digest.
func pack(b []byte, v any, whole bool) []byte {
	switch v := v.(type) {
	case int64:
		return binary.AppendVarint(append(b, isInteger), v)
	case float64:
		return binary.BigEndian.AppendUint64(append(b, isReal), math.Float64bits(v))
	case string:
		return packBytes(b, isText, v, whole)
	case []byte:
		return packBytes(b, isBlob, v, whole)
	case digest:
		return append(binary.AppendUvarint(append(b, isDigest), uint64(v.size)), v.sum[:]...)
	case unknown:
		return append(b, isUnknown)
	}
	return append(b, isNull)
}

func packBytes[T string | []byte](b []byte, kind byte, v T, whole bool) []byte {
	if len(v) > maxValue && !whole {
		return pack(b, digestOf([]byte(v)), whole)
	}
	return append(binary.AppendUvarint(append(b, kind), uint64(len(v))), v...)
}

// unpack returns the values that pack has appended. It stops at bytes that pack cannot have made.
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

// unpackOne returns a value and its length, which is negative if the value is damaged.
func unpackOne(kind byte, b []byte) (v any, n int) {
	size, head := binary.Uvarint(b)
	switch {
	case kind == isNull:
		return nil, 0
	case kind == isUnknown:
		return unknown{}, 0
	case kind == isReal && len(b) >= 8:
		return math.Float64frombits(binary.BigEndian.Uint64(b)), 8
	case head <= 0:
		return nil, -1
	case kind == isInteger:
		return binary.Varint(b)
	case kind == isDigest && len(b) >= head+sha256.Size:
		return digest{int(size), [sha256.Size]byte(b[head:])}, head + sha256.Size
	case size > uint64(len(b)-head):
		return nil, -1
	case kind == isText:
		return string(b[head:][:size]), head + int(size)
	case kind == isBlob:
		return b[head:][:size], head + int(size)
	}
	return nil, -1
}

// packAll packs values without replacing any by a digest, as a key needs.
func packAll[T any](values []T) (b []byte) {
	for _, v := range values {
		b = pack(b, v, true)
	}
	return b
}

// row holds a position, and the packed values of the captured columns. Those of the key come first.
type row struct {
	position, values []byte
	keyLen           int
}

func (r row) key() []byte { return r.values[:r.keyLen] }

// rows is a list of rows in one buffer, so that a scan allocates little.
type rows struct {
	buffer []byte
	ends   []rowEnd
}

// rowEnd is where the parts of a row end in the buffer.
type rowEnd struct{ position, key, values int }

func (l *rows) len() int { return len(l.ends) }

func (l *rows) at(i int) row {
	start, end := 0, l.ends[i]
	if i > 0 {
		start = l.ends[i-1].values
	}
	return row{l.buffer[start:end.position], l.buffer[end.position:end.values], end.key - end.position}
}

// pack adds a row of the driver's values, of which the first keys are the key.
func (l *rows) pack(position []byte, values []driver.Value, keys int) {
	l.buffer = append(l.buffer, position...)
	end := rowEnd{position: len(l.buffer)}
	for i, v := range values {
		l.buffer = pack(l.buffer, v, i < keys)
		if i < keys {
			end.key = len(l.buffer)
		}
	}
	end.values = len(l.buffer)
	l.ends = append(l.ends, end)
}

func (l *rows) reset() { l.buffer, l.ends = l.buffer[:0], l.ends[:0] }
