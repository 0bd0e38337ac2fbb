package pages

import (
	"database/sql/driver"
	"encoding/binary"
	"math"
	"unicode/utf16"
)

// This file knows enough of SQLite's file format to tell which rows a page has.

var be = binary.BigEndian

// input is bytes that may be damaged. A read past their end gives zeros, and sets short.
type input struct {
	rest  []byte
	short bool
}

func inputAt(b []byte, offset int) input {
	in := input{rest: b}
	in.take(int64(offset))
	return in
}

func (in *input) take(n int64) (b []byte) {
	if n < 0 || n > int64(len(in.rest)) {
		in.rest, in.short = nil, true
		return nil
	}
	b, in.rest = in.rest[:n:n], in.rest[n:]
	return b
}

// number reads a big-endian number of n bytes.
func (in *input) number(n int64) (v int64) {
	for _, c := range in.take(n) {
		v = v<<8 | int64(c)
	}
	return v
}

func (in *input) varint() (v int64) {
	for range 8 {
		c := in.number(1)
		v = v<<7 | c&127
		if c < 128 {
			return v
		}
	}
	return v<<8 | in.number(1)
}

// page is a page of a b-tree.
type page struct {
	hasRowid bool
	cells    []cell
	last     uint32 // the child after the last cell; 0 in a leaf
}

// cell is a row, or in an interior page with rowids the highest rowid of a child.
type cell struct {
	child    uint32
	rowid    int64
	payload  []byte // the part that is on the page
	overflow uint32 // the first page of the rest,
	spilled  int64  // and the size of that
}

// parse reads a page without its reserved bytes. It reports false unless each byte of the content
// area is accounted for, because SQLite itself reads a damaged page as one with fewer rows.
func parse(data []byte) (p page, ok bool) {
	head := input{rest: data}
	kind := head.number(1)
	free := head.number(2)
	count := head.number(2)
	content := head.number(2)
	used := head.number(1)
	isTreePage := kind == 2 || kind == 5 || kind == 10 || kind == 13
	if !isTreePage || 2*count > int64(len(data)) {
		return p, false
	}
	p.hasRowid = kind&1 != 0
	if kind&8 == 0 {
		if p.last = uint32(head.number(4)); p.last == 0 {
			return p, false
		}
	}
	if content == 0 {
		content = 1 << 16
	}
	p.cells = make([]cell, count)
	for i := range p.cells {
		at := head.number(2)
		in := inputAt(data, int(at))
		p.cells[i] = p.cell(&in, int64(len(data)))
		if in.short || at < content {
			return p, false
		}
		used += max(4, int64(len(data)-len(in.rest))-at)
	}
	for free != 0 {
		in := inputAt(data, int(free))
		next, size := in.number(2), in.number(2)
		leadsBack := next != 0 && next <= free
		if in.short || leadsBack {
			return p, false
		}
		free = next
		used += size
	}
	return p, !head.short && content+used == int64(len(data))
}

func (p *page) cell(in *input, usable int64) (c cell) {
	if p.last != 0 {
		c.child = uint32(in.number(4))
		if p.hasRowid {
			c.rowid = in.varint()
			return c
		}
	}
	size := in.varint()
	most := (usable-12)*64/255 - 23
	least := (usable-12)*32/255 - 23
	if p.hasRowid {
		c.rowid, most = in.varint(), usable-35
	}
	local := size
	if size > most && size <= math.MaxInt32 {
		if local = least + (size-least)%(usable-4); local > most {
			local = least
		}
	}
	c.payload, c.spilled = in.take(local), size-local
	if c.spilled > 0 {
		c.overflow = uint32(in.number(4))
	}
	return c
}

// keyOf returns the primary key in a record of a table without a rowid.
func (o Order) keyOf(record []byte) (key []driver.Value, ok bool) {
	head, body := input{rest: record}, input{rest: record}
	body.take(head.varint())
	for range o.Collations {
		switch kind := head.varint(); {
		case kind <= 0 || kind == 10 || kind == 11: // such a key is never NULL
			return nil, false
		case kind <= 6:
			size := [...]int64{1, 2, 3, 4, 6, 8}[kind-1]
			key = append(key, body.number(size)<<(64-8*size)>>(64-8*size))
		case kind == 7:
			key = append(key, math.Float64frombits(uint64(body.number(8))))
		case kind <= 9:
			key = append(key, kind-8)
		case kind%2 == 0:
			key = append(key, body.take((kind-12)/2))
		default:
			key = append(key, o.text(body.take((kind-13)/2)))
		}
	}
	return key, !head.short && !body.short
}

func (o Order) text(b []byte) string {
	wide := o.utf16Order()
	if wide == nil {
		return string(b)
	}
	units := make([]uint16, len(b)/2)
	for i := range units {
		units[i] = wide.Uint16(b[2*i:])
	}
	return string(utf16.Decode(units))
}
