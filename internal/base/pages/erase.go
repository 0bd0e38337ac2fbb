package pages

import "bytes"

// Header holds the fields of a database header that ZeroUnusedSpace needs.
type File struct {
	Pages    uint32
	PageSize uint32

	usableSize     uint32 // The page size without the reserved bytes.
	hasPointerMaps bool
}

// FileOf reads the first page of a database. It returns a File without pages if that is too short.
func FileOf(first []byte) File {
	if len(first) < 512 {
		return File{}
	}
	size := uint32(len(first))
	return File{Pages: bigEndian.Uint32(first[28:]), PageSize: size, usableSize: size - uint32(first[20]), hasPointerMaps: bigEndian.Uint32(first[52:]) != 0}
}

// ZeroUnusedSpace zeroes the space between the cell pointers and the cells of a b-tree page, and
// reports whether any byte has changed. It ignores other kinds of pages, and pages that it cannot
// parse.
func (f File) Erase(number uint32, data []byte) (changed bool) {
	if len(data) != int(f.PageSize) || !f.isBTreePage(number, data) {
		return false
	}
	p, ok := parsePage(data[:f.usableSize])
	if !ok {
		return false
	}
	header := 8
	if p.rightChild != 0 {
		header = 12
	}
	end := int(bigEndian.Uint16(data[5:]))
	if end == 0 {
		end = 1 << 16
	}
	unused := data[min(header+2*len(p.cells), end):end]
	changed = len(bytes.TrimLeft(unused, "\x00")) > 0
	clear(unused)
	return changed
}

// isBTreePage reports whether a page that is in use must belong to a b-tree. Overflow pages and the trunks
// of the free list begin with a page number, and pointer maps have fixed places.
func (f File) isBTreePage(number uint32, data []byte) bool {
	return number > 1 && bigEndian.Uint32(data) > f.Pages && !f.isPointerMap(number)
}

func (f File) isPointerMap(number uint32) bool {
	period := f.usableSize/5 + 1
	place := (number-2)/period*period + 2
	if lockPage := 1<<30/f.PageSize + 1; place == lockPage {
		place++
	}
	return f.hasPointerMaps && number == place
}
