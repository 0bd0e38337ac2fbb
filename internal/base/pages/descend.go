package pages

import (
	"database/sql/driver"
	"errors"
	"fmt"
	"hash/maphash"
)

// After these errors, the caller should stop using the Tree and compare every row.
var (
	// ErrInvalidPage is returned for pages that are damaged, or that disagree with what SQL reads.
	ErrInvalidPage = errors.New("its pages cannot be understood")

	// ErrTooCostly is returned when hashing the pages would cost more than reading the rows.
	ErrTooCostly = errors.New("most of its pages hold large values that are not captured")
)

// Transaction reads one snapshot of the file. A page and its rows must come from the same snapshot.
// Otherwise the page could change and change back, and the caller would keep the interim rows.
type Transaction interface {
	// ReadPage returns the bytes of a page, or nil if the file has no such page.
	ReadPage(number uint32) ([]byte, error)

	// ReadRows reads the rows of a span that may have changed. It returns the number of rows, and
	// the number of their bytes that it has read.
	ReadRows(Span) (count, size int, err error)
}

const (
	// maxExcessBytes limits the excess of a table: how much more it costs to hash its overflow pages
	// than to read its rows. Both costs are measured in bytes hashed; see visitLeaf.
	maxExcessBytes = 4 << 20

	// rowCostBytes is how many bytes can be hashed in the time that it takes to read one row.
	rowCostBytes = 1 << 10

	// maxDepth is the deepest b-tree that SQLite's own cursors support.
	maxDepth = 20
)

// ReadDirty reads the dirty pages in table order, and calls tx.ReadRows for each leaf that has
// changed. It stops after about budget rows, and counts each leaf as at least one row. Each call
// descends from the root, because a known page may belong to another table by now.
//
// ReadDirty does not modify t. The caller replaces t with the result if the transaction succeeds.
func (t *Tree) ReadDirty(tx Transaction, budget int) (*Tree, error) {
	firstPage, err := tx.ReadPage(1)
	if err != nil {
		return nil, err
	}
	if len(firstPage) < minPageSize {
		return nil, invalidPageError(1)
	}

	d := descent{
		Transaction: tx,
		order:       t.order,
		pageSize:    len(firstPage),
		usableSize:  len(firstPage) - int(firstPage[reservedBytesOffset]),
		budget:      budget,
		excessBytes: t.root.excessBytes,
	}
	root, err := d.visit(t.root, t.root.page, Span{Through: Bound{Position: End}}, 0)
	return &Tree{order: t.order, root: root, pageSize: d.pageSize}, err
}

// IsTooCostly reports whether hashing the table's pages costs much more than reading its rows. It
// is false until the whole table has been read.
func (t *Tree) IsTooCostly() bool { return !t.HasWork() && t.root.excessBytes > maxExcessBytes }

func invalidPageError(page uint32) error { return fmt.Errorf("%w (page %d)", ErrInvalidPage, page) }

// descent is the state of one call of ReadDirty.
type descent struct {
	Transaction
	order                Order
	pageSize, usableSize int
	budget               int   // The number of rows that may still be read.
	excessBytes          int64 // The running total for the whole table; see maxExcessBytes.
}

// hashSpan returns a hash of a span's bounds.
func hashSpan(span Span) uint64 {
	type spanEnds struct {
		after, through Position
		rowHash        uint64
	}
	return maphash.Comparable(hashSeed, spanEnds{span.After.Position, span.Through.Position, span.Through.rowHash})
}

// visit returns the up-to-date node for a page that covers span. It reads the page if the page is
// dirty or its span has changed. old is the page's previous node, or nil.
func (d *descent) visit(old *node, number uint32, span Span, depth int) (*node, error) {
	if old == nil {
		old = &node{}
	}
	spanHash := hashSpan(span)
	sameSpan := spanHash == old.spanHash
	outOfBudget := d.budget <= 0
	if sameSpan && (!old.dirty || outOfBudget) {
		return old, nil
	}

	// Without budget the page is left for the next call, unless it has known children. They need
	// their new spans now.
	n := &node{pageHash: pageHash{page: number}, through: span.Through.Position, spanHash: spanHash}
	if outOfBudget && old.children == nil {
		n.dirty = true
		return n, nil
	}

	data, err := d.readFullPage(number)
	if err != nil {
		return nil, err
	}
	p, ok := parsePage(data[:d.usableSize])
	if !ok || depth > maxDepth || p.hasRowid != d.order.isByRowid() {
		return nil, invalidPageError(number)
	}
	n.hash = hashOf(data)
	if p.isInterior() {
		return n, d.visitInterior(n, old, p, span, depth)
	}

	// An unchanged leaf has unchanged rows, unless they continue on overflow pages.
	d.budget--
	hasOverflow := old.overflow != nil || old.overflowNotHashed
	if n.hash == old.hash && sameSpan && !hasOverflow {
		n.excessBytes = old.excessBytes
		return n, nil
	}
	return n, d.visitLeaf(n, old, p, span)
}

// readFullPage reads a page, and returns ErrInvalidPage if it is missing or has the wrong size.
func (d *descent) readFullPage(number uint32) ([]byte, error) {
	data, err := d.ReadPage(number)
	if err != nil {
		return data, err
	}
	if len(data) != d.pageSize {
		return data, invalidPageError(number)
	}
	return data, nil
}

// visitLeaf reads the rows of a leaf's span, and hashes their overflow pages. Those hashes are
// needed because SQLite can overwrite an overflow page without changing the leaf.
func (d *descent) visitLeaf(n, old *node, p page, span Span) error {
	count, size, err := d.ReadRows(span)
	if err != nil {
		return err
	}

	expectedCount := len(p.cells)
	if !p.hasRowid && span.Through.Position != End {
		expectedCount++ // The span's last row is stored in an interior page.
	}
	if count != expectedCount {
		return invalidPageError(n.page)
	}

	loadedBytes := size
	if !p.hasRowid { // SQLite loads whole rows to compare their keys.
		loadedBytes = max(size, int(p.overflowBytes()))
	}
	d.budget -= max(count, loadedBytes/(2*rowCostBytes))

	readCost := int64(2*size + count*rowCostBytes)
	n.excessBytes = p.overflowBytes() - readCost
	d.excessBytes += n.excessBytes - old.excessBytes

	// Skip the hashing while the table is over the limit. It is too early to give up, because the
	// remaining leaves may bring the total down again.
	if d.excessBytes > maxExcessBytes && n.excessBytes > 0 {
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

// hashOverflowPages follows a cell's chain of overflow pages, and adds their hashes to n. The
// returned record is complete only if wantRecord is set.
func (d *descent) hashOverflowPages(n *node, c cell, wantRecord bool) (record []byte, err error) {
	record, next := c.payload, c.overflowPage
	for remaining := c.overflowBytes; remaining > 0; remaining -= int64(d.usableSize - pageNumberSize) {
		data, err := d.readFullPage(next)
		if err != nil {
			return nil, err
		}

		n.overflow = append(n.overflow, pageHash{next, hashOf(data)})
		next = bigEndian.Uint32(data)
		if wantRecord {
			record = append(record, data[pageNumberSize:d.usableSize]...)
		}
	}

	if next != 0 { // The chain is longer than the record.
		return nil, invalidPageError(n.page)
	}
	return record, nil
}

// visitInterior divides a span among a page's children, and visits them.
func (d *descent) visitInterior(n, old *node, p page, span Span, depth int) error {
	// Every descent reads an interior page's overflow pages, so give up at once if they are large.
	n.excessBytes = p.overflowBytes()
	if min(d.excessBytes, 0)+n.excessBytes > 4*maxExcessBytes {
		return ErrTooCostly
	}

	n.children = make([]*node, len(p.cells)+1)
	childSpan := Span{After: span.After}
	for i := range n.children {
		// Each cell ends the span of its child. The rightmost child gets the rest.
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

// findChild returns the child with a page number, or nil. It tries likelyIndex first.
func (n *node) findChild(number uint32, likelyIndex int) *node {
	if likelyIndex < len(n.children) && n.children[likelyIndex].page == number {
		return n.children[likelyIndex]
	}

	for _, child := range n.children {
		if child.page == number {
			return child
		}
	}
	return nil
}

// boundOf returns the upper bound of the child that an interior cell points to. In a WITHOUT ROWID
// table, the cell is itself the last row of that child's span. The bound then includes the row's
// hash, so that a change of the row causes the span to be read.
func (d *descent) boundOf(n *node, c cell) (bound Bound, err error) {
	if d.order.isByRowid() {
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
