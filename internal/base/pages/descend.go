package pages

import (
	"database/sql/driver"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
)

// Errors after which the caller should do without pages, and compare every row.
var (
	// ErrInvalidPage is returned for pages that are damaged, or that disagree with what SQL reads.
	ErrInvalidPage = errors.New("its pages cannot be understood")
	// ErrTooCostly is returned when hashing the pages would cost more than reading the rows.
	ErrTooCostly = errors.New("most of its pages hold large values that are not captured")
)

// Transaction reads one state of the file. A page and its rows must come from the same state: the
// page could otherwise change and change back, and the rows in between would stay in the copy.
type Transaction interface {
	// ReadPage returns the bytes of a page, or none if the file has no such page.
	ReadPage(number uint32) ([]byte, error)
	// ReadRows reads a span that may have changed. It returns how many rows that has, and how many
	// bytes of them it has read.
	ReadRows(Span) (count, size int, err error)
}

const (
	// maxExcessBytes limits the bytes of a table's overflow pages, beyond twice the bytes that Rows
	// reads and rowBytes for each row.
	maxExcessBytes = 4 << 20
	// rowCostBytes is how many bytes can be hashed in the time that a row takes to read.
	rowCostBytes = 1 << 10
	// maxDepth is that of SQLite's own cursors.
	maxDepth = 20
)

// ReadDirty reads suspected pages, and calls Rows for each leaf that differs, in the table's order. It
// stops after about budget rows, where a page that it reads also counts as one or more. Each call
// descends from the root, because a page may belong to another table by now.
//
// The result replaces t once the transaction has proved valid. Next does not change t.
func (t *Tree) ReadDirty(tx Transaction, budget int) (*Tree, error) {
	first, err := tx.ReadPage(1)
	if err != nil {
		return nil, err
	} else if len(first) < 512 {
		return nil, invalidPageError(1)
	}
	d := descent{Transaction: tx, order: t.order, pageSize: len(first), usableSize: len(first) - int(first[20]), budget: budget, excessBytes: t.root.excessBytes}
	root, err := d.visit(t.root, t.root.page, Span{Through: Bound{Position: End}}, 0)
	return &Tree{order: t.order, root: root, pageSize: d.pageSize}, err
}

// IsTooCostly reports whether the table was read to its end, and ErrCostly applies to it as a whole.
func (t *Tree) IsTooCostly() bool { return !t.HasWork() && t.root.excessBytes > maxExcessBytes }

func invalidPageError(page uint32) error { return fmt.Errorf("%w (page %d)", ErrInvalidPage, page) }

// descent is one call of Next.
type descent struct {
	Transaction
	order                Order
	pageSize, usableSize int
	budget               int
	excessBytes          int64 // of the whole table
}

// visit returns the node for a page with a span. old is the page's earlier node, or nil.
func (d *descent) visit(old *node, number uint32, span Span, depth int) (*node, error) {
	type spanEnds struct {
		after, through Position
		rowHash        uint64
	}
	spanHash := maphash.Comparable(hashSeed, spanEnds{span.After.Position, span.Through.Position, span.Through.rowHash})
	if old == nil {
		old = &node{}
	}
	if old.spanHash == spanHash && (!old.dirty || d.budget <= 0) {
		return old, nil
	}
	n := &node{pageHash: pageHash{page: number}, through: span.Through.Position, spanHash: spanHash}
	if d.budget <= 0 && old.children == nil { // otherwise the children need their new spans now
		n.dirty = true
		return n, nil
	}
	data, err := d.readFullPage(number)
	if err != nil {
		return nil, err
	}
	p, ok := parsePage(data[:d.usableSize])
	if !ok || depth > maxDepth || p.hasRowid != (d.order.Collations == nil) {
		return nil, invalidPageError(number)
	}
	n.hash = hashOf(data)
	if p.rightChild != 0 {
		return n, d.visitInterior(n, old, p, span, depth)
	}
	d.budget--
	if n.hash == old.hash && spanHash == old.spanHash && old.overflow == nil && !old.overflowNotHashed {
		n.excessBytes = old.excessBytes
		return n, nil
	}
	return n, d.visitLeaf(n, old, p, span)
}

func (d *descent) readFullPage(number uint32) ([]byte, error) {
	data, err := d.ReadPage(number)
	if err != nil {
		return data, err
	}
	if len(data) != d.pageSize {
		err = invalidPageError(number)
	}
	return data, err
}

// visitLeaf has the rows of a span read, and watches their overflow pages. SQLite overwrites those in
// place, without a change of the leaf.
func (d *descent) visitLeaf(n, old *node, p page, span Span) error {
	count, size, err := d.ReadRows(span)
	if err != nil {
		return err
	}
	expectedCount := len(p.cells)
	if !p.hasRowid && span.Through.Position != End {
		expectedCount++ // the row in the interior page
	}
	if count != expectedCount {
		return invalidPageError(n.page)
	}
	loadedBytes := size
	if !p.hasRowid { // SQLite loads whole rows to compare their keys
		loadedBytes = max(size, int(p.overflowBytes()))
	}
	d.budget -= max(count, loadedBytes/(2*rowCostBytes))
	n.excessBytes = p.overflowBytes() - int64(2*size+count*rowCostBytes)
	d.excessBytes += n.excessBytes - old.excessBytes
	if d.excessBytes > maxExcessBytes && n.excessBytes > 0 { // only the table's end shows whether hashing these pages pays
		n.overflowNotHashed = true
		return nil
	}
	for i := range p.cells {
		if _, err = d.hashOverflowPages(n, p.cells[i], false); err != nil {
			return err
		}
	}
	return nil
}

func (p page) overflowBytes() (size int64) {
	for _, c := range p.cells {
		size += c.overflowBytes
	}
	return size
}

// hashOverflowPages adds a cell's overflow pages to a node. With whole, it returns the cell's record.
func (d *descent) hashOverflowPages(n *node, c cell, wantRecord bool) (record []byte, err error) {
	record, next := c.payload, c.overflowPage
	for remaining := c.overflowBytes; remaining > 0; remaining -= int64(d.usableSize - 4) {
		data, err := d.readFullPage(next)
		if err != nil {
			return nil, err
		}
		n.overflow = append(n.overflow, pageHash{next, hashOf(data)})
		next = bigEndian.Uint32(data)
		if wantRecord {
			record = append(record, data[4:d.usableSize]...)
		}
	}
	if next != 0 {
		return nil, invalidPageError(n.page)
	}
	return record, nil
}

// visitInterior divides a span among a page's children, and visits them.
func (d *descent) visitInterior(n, old *node, p page, span Span, depth int) error {
	n.excessBytes = p.overflowBytes()
	if min(d.excessBytes, 0)+n.excessBytes > 4*maxExcessBytes { // every descent would read these values
		return ErrTooCostly
	}
	n.children = make([]*node, len(p.cells)+1)
	childSpan := Span{After: span.After}
	for i := range n.children {
		childPage := p.rightChild
		childSpan.Through = span.Through
		if i < len(p.cells) {
			bound, err := d.boundOf(n, p.cells[i])
			if err != nil {
				return err
			}
			childPage, childSpan.Through = p.cells[i].child, bound
		}
		if childSpan.Through.Position <= childSpan.After.Position {
			return invalidPageError(n.page)
		}
		child, err := d.visit(old.findChild(childPage, i), childPage, childSpan, depth+1)
		if err != nil {
			return err
		}
		n.children[i] = child
		n.dirty = n.dirty || child.dirty
		n.excessBytes += child.excessBytes
		childSpan.After = childSpan.Through
	}
	return nil
}

// findChild returns the child with a page number, or nil. It is probably at the index.
func (n *node) findChild(number uint32, index int) *node {
	if index >= len(n.children) || n.children[index].page != number {
		if index = slices.IndexFunc(n.children, func(c *node) bool { return c.page == number }); index < 0 {
			return nil
		}
	}
	return n.children[index]
}

// boundOf returns the bound that a cell of an interior page sets. Without a rowid the cell is a
// row, which belongs to the span that it ends, so the bound has its hash.
func (d *descent) boundOf(n *node, c cell) (bound Bound, err error) {
	if d.order.Collations == nil {
		return d.order.BoundAt([]driver.Value{c.rowid}), nil
	}
	record, err := d.hashOverflowPages(n, c, true)
	if err != nil {
		return bound, err
	}
	key, ok := d.order.decodeKey(record)
	if !ok {
		return bound, invalidPageError(n.page)
	}
	bound = d.order.BoundAt(key)
	bound.rowHash = hashOf(record)
	return bound, nil
}
