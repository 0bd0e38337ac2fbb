package pages

import (
	"database/sql/driver"
	"encoding/binary"
	"math"
	"math/bits"
	"strings"
	"unicode/utf16"
)

// Position is an order-preserving encoding of a row's rowid or primary key. Positions compare as
// bytes, so another database can sort by them. They are stored, so changing the encoding would
// rewrite the copy of every captured table.
type Position string

// Start is before every row, and End is after every row.
const (
	Start Position = ""
	End   Position = "\xff"
)

// Bound is one end of a Span.
type Bound struct {
	Position Position
	Key      []any // The rowid or primary key at this position. It is nil for Start and End.

	rowHash uint64 // The hash of the row with this key, if an interior page holds that row.
}

// Span is the range of rows (After, Through].
type Span struct{ After, Through Bound }

// Order describes how a table is sorted. The zero value sorts by rowid.
type Order struct {
	Collations []string // The collation of each column of the primary key.
	Descending []bool   // The direction of each column, or nil if all are ascending.
	Encoding   string   // The result of PRAGMA encoding.
}

// AppendPosition appends the position of the row that has a key.
func (o Order) AppendPosition(b []byte, key []driver.Value) []byte {
	if o.Collations == nil {
		rowid, _ := key[0].(int64)
		return appendRowid(b, rowid)
	}
	for i, v := range key {
		start := len(b)
		switch v := v.(type) {
		case int64:
			rounded := float64(v)
			b = appendNumber(b, rounded)
			if math.Abs(rounded) < 1<<53 {
				b = bigEndian.AppendUint16(b, 1<<15)
			} else { // in halves, because the float may be 2^63
				b = bigEndian.AppendUint16(b, uint16(1<<15+v-int64(rounded/2)-int64(rounded/2)))
			}
		case float64:
			b = bigEndian.AppendUint16(appendNumber(b, v), 1<<15)
		case string:
			b = appendEscaped(append(b, 2), o.collationKey(v, o.Collations[i]))
		case []byte:
			b = appendEscaped(append(b, 3), v)
		default:
			b = append(b, 0)
		}
		if o.Descending != nil && o.Descending[i] {
			invert(b[start:])
		}
	}
	return b
}

// invert flips the bits of an encoded column, so that it sorts in descending order. This works
// because no encoded value is a prefix of another.
func invert(column []byte) {
	for i := range column {
		column[i] = ^column[i]
	}
	column[0]-- // The inverted tag of NULL would be 0xff, and must sort before End.
}

// appendRowid appends a length prefix, followed by the rowid without its leading zero bytes. A
// negative rowid always has eight bytes, and gets a prefix that sorts before all lengths.
func appendRowid(b []byte, rowid int64) []byte {
	n := max(1, (bits.Len64(uint64(rowid))+7)/8)
	if rowid < 0 {
		b = append(b, 0x7f)
	} else {
		b = append(b, 0x80+byte(n))
	}

	for n--; n >= 0; n-- {
		b = append(b, byte(rowid>>(8*n)))
	}
	return b
}

func appendNumber(b []byte, v float64) []byte {
	if v < 0 {
		return bigEndian.AppendUint64(append(b, 1), ^math.Float64bits(v))
	}
	return bigEndian.AppendUint64(append(b, 1), math.Float64bits(v)|1<<63)
}

// appendEscaped appends v, followed by the terminator 00 00. A zero byte in v is escaped as 00 ff,
// so that v sorts before any longer value that starts with v.
func appendEscaped(b, v []byte) []byte {
	for _, c := range v {
		b = append(b, c)
		if c == 0 {
			b = append(b, 0xff)
		}
	}
	return append(b, 0, 0)
}

// collationKey returns the bytes that SQLite compares for a text.
func (o Order) collationKey(text, collation string) (b []byte) {
	switch byteOrder := o.utf16Order(); {
	case strings.EqualFold(collation, "RTRIM"):
		return []byte(strings.TrimRight(text, " "))
	case strings.EqualFold(collation, "NOCASE"):
		b = []byte(text)
		for i, c := range b {
			if 'A' <= c && c <= 'Z' {
				b[i] += 'a' - 'A'
			}
		}
		return b
	case byteOrder != nil:
		b, _ = binary.Append(nil, byteOrder, utf16.Encode([]rune(text))) // This cannot fail for []uint16.
		return b
	}
	return []byte(text)
}

// utf16Order returns the byte order of UTF-16, or nil for UTF-8.
func (o Order) utf16Order() binary.ByteOrder {
	switch o.Encoding {
	case "UTF-16le":
		return binary.LittleEndian
	case "UTF-16be":
		return bigEndian
	}
	return nil
}

// BoundAt returns the bound at the row with the given key. It copies the key.
func (o Order) BoundAt(key []driver.Value) Bound {
	bound := Bound{
		Position: Position(o.AppendPosition(make([]byte, 0, 16), key)),
		Key:      make([]any, len(key)),
	}
	for i, v := range key {
		if blob, ok := v.([]byte); ok {
			v = append([]byte{}, blob...) // The copy must not be nil, which the driver binds as NULL.
		}
		bound.Key[i] = v
	}
	return bound
}
