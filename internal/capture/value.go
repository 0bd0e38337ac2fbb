package capture

import (
	"crypto/sha256"
	"database/sql/driver"
	"encoding/binary"
	"math"
)

// This file packs SQLite's values into bytes, which a scan hashes without converting them.
// Keys are stored in this form, so it must not change.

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

// unpack returns the values that pack has appended.
func unpack(b []byte) (values []any) {
	for len(b) > 0 {
		var v any
		kind, n := b[0], 0
		switch b = b[1:]; kind {
		case isInteger:
			v, n = binary.Varint(b)
		case isReal:
			v, n = math.Float64frombits(binary.BigEndian.Uint64(b)), 8
		case isDigest:
			size, head := binary.Uvarint(b)
			v, n = digest{int(size), [sha256.Size]byte(b[head:])}, head+sha256.Size
		case isText, isBlob:
			size, head := binary.Uvarint(b)
			n = head + int(size)
			if v = b[head:n]; kind == isText {
				v = string(b[head:n])
			}
		}
		values, b = append(values, v), b[n:]
	}
	return values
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
