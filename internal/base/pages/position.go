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

func (o Order) isByRowid() bool { return o.Collations == nil }

// Each column of a position starts with a tag. The tags sort like SQLite's storage classes.
const (
	tagNull   = 0
	tagNumber = 1
	tagText   = 2
	tagBlob   = 3
)

// AppendPosition encodes a row's rowid or primary key as a sort key, and appends it to b. Comparing
// two sort keys as bytes gives the order of their rows in the table. This package calls such a key
// a Position; it is unrelated to positions in the event log.
func (o Order) AppendPosition(b []byte, key []driver.Value) []byte {
	if o.isByRowid() {
		rowid, _ := key[0].(int64)
		return appendRowid(b, rowid)
	}

	for i, v := range key {
		start := len(b)
		switch v := v.(type) {
		case int64:
			b = appendNumber(b, float64(v), roundingError(v))
		case float64:
			b = appendNumber(b, v, 0)
		case string:
			b = appendEscaped(append(b, tagText), o.collationKey(v, o.Collations[i]))
		case []byte:
			b = appendEscaped(append(b, tagBlob), v)
		default:
			b = append(b, tagNull)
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

// appendNumber appends a number so that integers and floats sort together. The number is v plus
// correction, which distinguishes large integers that round to the same float.
func appendNumber(b []byte, v float64, correction int64) []byte {
	const signBit = 1 << 63
	const correctionBias = 1 << 15

	// Floats sort as bytes if negative ones are inverted, and the others get the sign bit.
	sortable := math.Float64bits(v) | signBit
	if v < 0 {
		sortable = ^math.Float64bits(v)
	}

	b = append(b, tagNumber)
	b = bigEndian.AppendUint64(b, sortable)
	return bigEndian.AppendUint16(b, uint16(correctionBias+correction))
}

// roundingError returns the difference between an integer and the nearest float64.
func roundingError(v int64) int64 {
	rounded := float64(v)
	if math.Abs(rounded) < 1<<53 {
		return 0
	}

	// Subtract in two halves, because rounded may be 2^63, which overflows an int64.
	half := int64(rounded / 2)
	return v - half - half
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
