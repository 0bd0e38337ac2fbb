package pages

import (
	"bytes"
	"sort"
)

// siblings is how many pages on each side SQLite may rearrange together with one.
const siblings = 2

// Erase zeroes the unused space of a leaf of a table with rowids, and reports whether that has changed it.
// For an interior page, it returns the children that have the rowids from first to last, with their
// siblings. It leaves a page alone that it does not understand.
func Erase(data []byte, first, last int64) (near []uint32, changed bool) {
	p, ok := parse(data)
	if !ok || !p.hasRowid {
		return nil, false
	}
	if p.last == 0 {
		const header = 8
		end := len(data)
		if content := int(be.Uint16(data[5:])); content > 0 {
			end = content
		}
		unused := data[min(header+2*len(p.cells), end):end]
		changed = len(bytes.Trim(unused, "\x00")) > 0
		clear(unused)
		return nil, changed
	}
	childOf := func(rowid int64) int {
		return sort.Search(len(p.cells), func(i int) bool { return p.cells[i].rowid >= rowid })
	}
	for i := max(0, childOf(first)-siblings); i <= min(len(p.cells), childOf(last)+siblings); i++ {
		if i == len(p.cells) {
			near = append(near, p.last)
		} else {
			near = append(near, p.cells[i].child)
		}
	}
	return near, false
}
