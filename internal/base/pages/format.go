package pages

import (
	"database/sql/driver"
	"encoding/binary"
	"math"
	"unicode/utf16"
)

// This file knows enough of SQLite's file format to tell which rows a page has.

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
	rightChild uint32 // It is 0 in a leaf.
}

// cell is an entry of a b-tree page. It holds a row, except in the interior pages of a rowid table,
// where it holds only the highest rowid of its child.
type cell struct {
	child         uint32
	rowid         int64
	payload       []byte // The part of the record that is stored on this page.
	overflowPage  uint32 // The first page of the rest of the record.
	overflowBytes int64
}

// parsePage reads a page without its reserved bytes. It reports false unless each byte of the content
// area is accounted for, because SQLite itself reads a damaged page as one with fewer rows.
func parsePage(data []byte) (p page, ok bool) {
	head := decoder{rest: data}
	kind := head.readInt(1)
	free := head.readInt(2)
	count := head.readInt(2)
	content := head.readInt(2)
	used := head.readInt(1)
	isTreePage := kind == 2 || kind == 5 || kind == 10 || kind == 13
	if !isTreePage || 2*count > int64(len(data)) {
		return p, false
	}
	p.hasRowid = kind&1 != 0
	if kind&8 == 0 {
		if p.rightChild = uint32(head.readInt(4)); p.rightChild == 0 {
			return p, false
		}
	}
	if content == 0 {
		content = 1 << 16
	}
	p.cells = make([]cell, count)
	for i := range p.cells {
		at := head.readInt(2)
		in := newDecoderAt(data, int(at))
		p.cells[i] = p.parseCell(&in, int64(len(data)))
		if in.truncated || at < content {
			return p, false
		}
		used += max(4, int64(len(data)-len(in.rest))-at)
	}
	for free != 0 {
		in := newDecoderAt(data, int(free))
		next, size := in.readInt(2), in.readInt(2)
		leadsBack := next != 0 && next <= free
		if in.truncated || leadsBack {
			return p, false
		}
		free = next
		used += size
	}
	return p, !head.truncated && content+used == int64(len(data))
}

func (p *page) parseCell(in *decoder, usable int64) (c cell) {
	if p.rightChild != 0 {
		c.child = uint32(in.readInt(4))
		if p.hasRowid {
			c.rowid = in.readVarint()
			return c
		}
	}
	size := in.readVarint()
	most := (usable-12)*64/255 - 23
	least := (usable-12)*32/255 - 23
	if p.hasRowid {
		c.rowid, most = in.readVarint(), usable-35
	}
	local := size
	if size > most && size <= math.MaxInt32 {
		if local = least + (size-least)%(usable-4); local > most {
			local = least
		}
	}
	c.payload, c.overflowBytes = in.readBytes(local), size-local
	if c.overflowBytes > 0 {
		c.overflowPage = uint32(in.readInt(4))
	}
	return c
}

// decodeKey returns the primary key in a record of a table without a rowid.
func (o Order) decodeKey(record []byte) (key []driver.Value, ok bool) {
	head, body := decoder{rest: record}, decoder{rest: record}
	body.readBytes(head.readVarint())
	for range o.Collations {
		switch kind := head.readVarint(); {
		case kind <= 0 || kind == 10 || kind == 11: // such a key is never NULL
			return nil, false
		case kind <= 6:
			size := [...]int64{1, 2, 3, 4, 6, 8}[kind-1]
			key = append(key, body.readInt(size)<<(64-8*size)>>(64-8*size))
		case kind == 7:
			key = append(key, math.Float64frombits(uint64(body.readInt(8))))
		case kind <= 9:
			key = append(key, kind-8)
		case kind%2 == 0:
			key = append(key, body.readBytes((kind-12)/2))
		default:
			key = append(key, o.decodeText(body.readBytes((kind-13)/2)))
		}
	}
	return key, !head.truncated && !body.truncated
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
