package capture

import (
	"crypto/sha256"
	"database/sql/driver"
	"encoding/binary"
	"math"
)

// This file packs SQLite's values into bytes, which a scan hashes without converting them.
// The copy is stored in this form, so it must not change.

// maxValue is the size above which a text or a BLOB is replaced by its digest.
const maxValue = 64 << 10

// digest stands for a value that is too large for an event.
type digest struct {
	size int
	sum  [sha256.Size]byte
}

func digestOf(b []byte) digest { return digest{len(b), sha256.Sum256(b)} }

// The first byte of a packed value.
const (
	isNull    = 'n'
	isInteger = 'i' // a varint follows
	isReal    = 'r' // eight bytes follow
	isText    = 't' // a length and the bytes follow
	isBlob    = 'b' // the same
	isDigest  = 'd' // a length and a SHA-256 follow
)

// pack appends one of the driver's values. Unless whole is set, a large one becomes a digest.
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
	}
	return append(b, isNull)
}

func packBytes[T string | []byte](b []byte, kind byte, v T, whole bool) []byte {
	if len(v) > maxValue && !whole {
		d := digestOf([]byte(v))
		return append(binary.AppendUvarint(append(b, isDigest), uint64(d.size)), d.sum[:]...)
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
		values, b = append(values, v), b[1+n:]
	}
	return values
}

// unpackOne returns a value and its length, which is negative if the value is damaged.
func unpackOne(kind byte, b []byte) (v any, n int) {
	size, head := binary.Uvarint(b)
	switch {
	case kind == isNull:
		return nil, 0
	case kind == isReal && len(b) >= 8:
		return math.Float64frombits(binary.BigEndian.Uint64(b)), 8
	case head <= 0:
	case kind == isInteger:
		return binary.Varint(b)
	case kind == isDigest && len(b) >= head+sha256.Size:
		return digest{int(size), [sha256.Size]byte(b[head:])}, head + sha256.Size
	case size > uint64(len(b)-head):
	case kind == isText:
		return string(b[head:][:size]), head + int(size)
	case kind == isBlob:
		return b[head:][:size], head + int(size)
	}
	return nil, -1
}

// packAll packs a key, whose values are never replaced by digests.
func packAll[T any](values []T) (b []byte) {
	for _, v := range values {
		b = pack(b, v, true)
	}
	return b
}

// row holds the packed values of the captured columns. Those of the key come first.
type row struct {
	values []byte
	keyLen int
}

func (r row) key() []byte { return r.values[:r.keyLen] }

// rows is a list of rows in one buffer, so that a scan allocates little.
type rows struct {
	buffer []byte
	ends   []rowEnd
}

type rowEnd struct{ keyLen, end int }

func (l *rows) len() int { return len(l.ends) }

func (l *rows) at(i int) row {
	start := 0
	if i > 0 {
		start = l.ends[i-1].end
	}
	return row{l.buffer[start:l.ends[i].end], l.ends[i].keyLen}
}

func (l *rows) add(r row) {
	l.buffer = append(l.buffer, r.values...)
	l.ends = append(l.ends, rowEnd{r.keyLen, len(l.buffer)})
}

// pack adds a row of the driver's values, of which the first keys are the key.
func (l *rows) pack(values []driver.Value, keys int) {
	start, keyLen := len(l.buffer), 0
	for i, v := range values {
		if l.buffer = pack(l.buffer, v, i < keys); i < keys {
			keyLen = len(l.buffer) - start
		}
	}
	l.ends = append(l.ends, rowEnd{keyLen, len(l.buffer)})
}

func (l *rows) reset() { l.buffer, l.ends = l.buffer[:0], l.ends[:0] }
