package pages

import (
	"database/sql/driver"
	"encoding/binary"
	"math"
	"unicode/utf16"
)

// This file parses as much of SQLite's file format as is needed to tell which rows a page has.

// Sizes in bytes.
const (
	minPageSize        = 512
	maxPageSize        = 1 << 16
	pageNumberSize     = 4
	cellPointerSize    = 2
	minCellSize        = 4
	leafHeaderSize     = 8
	interiorHeaderSize = 12
)

// Offsets in the database file.
const (
	reservedBytesOffset = 20
	pageCountOffset     = 28
	schemaVersionOffset = 40
	autoVacuumOffset    = 52
	lockByteOffset      = 1 << 30
)

// contentStartOffset is where a b-tree page stores the start of its cell content area.
const contentStartOffset = 5

// The types of b-tree pages. A WITHOUT ROWID table is stored as an index.
const (
	interiorIndexPage = 2
	interiorTablePage = 5
	leafIndexPage     = 10
	leafTablePage     = 13
)

var bigEndian = binary.BigEndian

// decoder reads bytes that may be damaged. A read past the end returns zero, and sets truncated.
type decoder struct {
	rest      []byte
	truncated bool
}

func newDecoderAt(b []byte, offset int) decoder {
	d := decoder{rest: b}
	d.readBytes(int64(offset))
	return d
}

func (d *decoder) readBytes(n int64) (b []byte) {
	if n < 0 || n > int64(len(d.rest)) {
		d.rest, d.truncated = nil, true
		return nil
	}
	b, d.rest = d.rest[:n:n], d.rest[n:]
	return b
}

// readInt reads a big-endian number of n bytes.
func (d *decoder) readInt(n int64) (v int64) {
	for _, c := range d.readBytes(n) {
		v = v<<8 | int64(c)
	}
	return v
}

// readVarint reads an SQLite varint. Each of the first eight bytes has seven bits of the value and
// a continuation bit. A ninth byte has eight bits of the value.
func (d *decoder) readVarint() (v int64) {
	for range 8 {
		c := d.readInt(1)
		v = v<<7 | c&127
		if c < 128 {
			return v
		}
	}
	return v<<8 | d.readInt(1)
}

// page is a page of a b-tree.
type page struct {
	hasRowid   bool
	cells      []cell
	rightChild uint32 // 0 in a leaf
}

func (p page) isInterior() bool { return p.rightChild != 0 }

// cell is an entry of a b-tree page. It holds a row, except in the interior pages of a rowid table,
// where it holds only the highest rowid of its child.
type cell struct {
	child         uint32
	rowid         int64
	payload       []byte // The part of the record that is stored on this page.
	overflowPage  uint32 // The first page of the rest of the record.
	overflowBytes int64
}

// parsePage parses a b-tree page. data must not include the reserved bytes. ok is false unless the
// cells and the free space add up to the whole content area. The check is strict because SQLite
// itself reads a damaged page as a page with fewer rows.
func parsePage(data []byte) (p page, ok bool) {
	usableSize := int64(len(data))
	header := decoder{rest: data}
	pageType := header.readInt(1)
	freeblock := header.readInt(2)
	cellCount := header.readInt(2)
	contentStart := header.readInt(2)
	fragmentedBytes := header.readInt(1)

	isInterior := pageType == interiorIndexPage || pageType == interiorTablePage
	isLeaf := pageType == leafIndexPage || pageType == leafTablePage
	if (!isInterior && !isLeaf) || cellPointerSize*cellCount > usableSize {
		return p, false
	}
	p.hasRowid = pageType == interiorTablePage || pageType == leafTablePage
	if isInterior {
		p.rightChild = uint32(header.readInt(pageNumberSize))
		if p.rightChild == 0 {
			return p, false
		}
	}
	if contentStart == 0 {
		contentStart = maxPageSize
	}

	contentBytes := fragmentedBytes
	p.cells = make([]cell, cellCount)
	for i := range p.cells {
		cellStart := header.readInt(cellPointerSize)
		d := newDecoderAt(data, int(cellStart))
		p.cells[i] = p.parseCell(&d, usableSize)
		if d.truncated || cellStart < contentStart {
			return p, false
		}
		cellEnd := usableSize - int64(len(d.rest))
		contentBytes += max(minCellSize, cellEnd-cellStart)
	}

	// The freeblocks form a linked list in ascending order.
	for freeblock != 0 {
		d := newDecoderAt(data, int(freeblock))
		next, size := d.readInt(2), d.readInt(2)
		pointsBackwards := next != 0 && next <= freeblock
		if d.truncated || pointsBackwards {
			return p, false
		}
		freeblock = next
		contentBytes += size
	}

	return p, !header.truncated && contentStart+contentBytes == usableSize
}

// parseCell parses the cell at the decoder's position.
func (p *page) parseCell(d *decoder, usableSize int64) (c cell) {
	if p.isInterior() {
		c.child = uint32(d.readInt(pageNumberSize))
		if p.hasRowid {
			c.rowid = d.readVarint()
			return c
		}
	}

	payloadSize := d.readVarint()
	if p.hasRowid {
		c.rowid = d.readVarint()
	}

	localSize := p.localPayloadSize(payloadSize, usableSize)
	c.payload = d.readBytes(localSize)
	c.overflowBytes = payloadSize - localSize
	if c.overflowBytes > 0 {
		c.overflowPage = uint32(d.readInt(pageNumberSize))
	}
	return c
}

// localPayloadSize returns how many bytes of a payload are stored on the page itself, and not on
// overflow pages. The formulas are defined by SQLite's file format.
func (p *page) localPayloadSize(payloadSize, usableSize int64) int64 {
	minLocal := (usableSize-12)*32/255 - 23
	maxLocal := (usableSize-12)*64/255 - 23
	if p.hasRowid {
		maxLocal = usableSize - 35
	}

	// An impossible size is returned unchanged, so that reading the payload fails.
	if payloadSize <= maxLocal || payloadSize > math.MaxInt32 {
		return payloadSize
	}

	localSize := minLocal + (payloadSize-minLocal)%(usableSize-pageNumberSize)
	if localSize > maxLocal {
		return minLocal
	}
	return localSize
}

// decodeKey returns the primary key in a record of a WITHOUT ROWID table. A record is a header with
// a serial type for each column, followed by the values.
func (o Order) decodeKey(record []byte) (key []driver.Value, ok bool) {
	header, body := decoder{rest: record}, decoder{rest: record}
	headerSize := header.readVarint()
	body.readBytes(headerSize)

	for range o.Collations {
		switch serialType := header.readVarint(); {
		case serialType <= 0 || serialType == 10 || serialType == 11: // NULL or reserved
			return nil, false
		case serialType <= 6: // a signed integer
			size := [...]int64{1, 2, 3, 4, 6, 8}[serialType-1]
			signShift := 64 - 8*size
			key = append(key, body.readInt(size)<<signShift>>signShift)
		case serialType == 7: // a float
			key = append(key, math.Float64frombits(uint64(body.readInt(8))))
		case serialType <= 9: // the constant 0 or 1
			key = append(key, serialType-8)
		case serialType%2 == 0: // a BLOB
			key = append(key, body.readBytes((serialType-12)/2))
		default: // a text
			key = append(key, o.decodeText(body.readBytes((serialType-13)/2)))
		}
	}
	return key, !header.truncated && !body.truncated
}

// decodeText converts a text from the database's encoding to UTF-8.
func (o Order) decodeText(b []byte) string {
	byteOrder := o.utf16Order()
	if byteOrder == nil {
		return string(b)
	}

	units := make([]uint16, len(b)/2)
	for i := range units {
		units[i] = byteOrder.Uint16(b[2*i:])
	}
	return string(utf16.Decode(units))
}
