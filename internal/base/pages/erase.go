package pages

import "bytes"

// Header holds the fields of a database header that ZeroUnusedSpace needs.
type Header struct {
	PageCount uint32
	PageSize  uint32

	usableSize     uint32 // The page size without the reserved bytes.
	hasPointerMaps bool
}

// ParseHeader parses the first page of a database. It returns the zero value if the page is too
// short.
func ParseHeader(firstPage []byte) Header {
	if len(firstPage) < minPageSize {
		return Header{}
	}

	pageSize := uint32(len(firstPage))
	return Header{
		PageCount:      bigEndian.Uint32(firstPage[pageCountOffset:]),
		PageSize:       pageSize,
		usableSize:     pageSize - uint32(firstPage[reservedBytesOffset]),
		hasPointerMaps: bigEndian.Uint32(firstPage[autoVacuumOffset:]) != 0,
	}
}

// ZeroUnusedSpace zeroes the space between the cell pointers and the cells of a b-tree page, and
// reports whether any byte has changed. It ignores other kinds of pages, and pages that it cannot
// parse.
func (h Header) ZeroUnusedSpace(number uint32, data []byte) (changed bool) {
	if len(data) != int(h.PageSize) || !h.isBTreePage(number, data) {
		return false
	}
	p, ok := parsePage(data[:h.usableSize])
	if !ok {
		return false
	}

	headerSize := leafHeaderSize
	if p.isInterior() {
		headerSize = interiorHeaderSize
	}
	pointersEnd := headerSize + cellPointerSize*len(p.cells)
	contentStart := int(bigEndian.Uint16(data[contentStartOffset:]))
	if contentStart == 0 {
		contentStart = maxPageSize
	}

	unused := data[min(pointersEnd, contentStart):contentStart]
	changed = len(bytes.TrimLeft(unused, "\x00")) > 0
	clear(unused)
	return changed
}

// isBTreePage reports whether a page that is in use must be a b-tree page, by ruling out the other
// kinds. Overflow pages and freelist trunks start with a page number, and pointer maps are at fixed
// positions. Page 1, which starts with the database header, is excluded.
func (h Header) isBTreePage(number uint32, data []byte) bool {
	return number > 1 && bigEndian.Uint32(data) > h.PageCount && !h.isPointerMap(number)
}

// isPointerMap reports whether a page is a pointer map of an auto-vacuum database. The first map
// is page 2, and each map is followed by the pages for which it has entries.
func (h Header) isPointerMap(number uint32) bool {
	const firstMap = 2
	const entrySize = 5
	interval := h.usableSize/entrySize + 1
	mapPage := (number-firstMap)/interval*interval + firstMap

	// SQLite never uses the page that contains its lock bytes.
	if lockPage := lockByteOffset/h.PageSize + 1; mapPage == lockPage {
		mapPage++
	}
	return h.hasPointerMaps && number == mapPage
}
