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
	// ErrUnclear is returned for pages that are damaged, or that disagree with what SQL reads.
	ErrUnclear = errors.New("its pages cannot be understood")
	// ErrCostly is returned when hashing the pages would cost more than reading the rows.
	ErrCostly = errors.New("most of its pages hold large values that are not captured")
)

// Transaction reads one state of the file. A page and its rows must come from the same state: the
// page could otherwise change and change back, and the rows in between would stay in the copy.
type Transaction interface {
	// Page returns the bytes of a page, or none if the file has no such page.
	Page(number uint32) ([]byte, error)
	// Rows reads a span that may have changed. It returns how many rows that has, and how many
	// bytes of them it has read.
	Rows(Span) (count, size int, err error)
}

const (
	// maxExcess limits the bytes of a table's overflow pages, beyond twice the bytes that Rows
	// reads and rowBytes for each row.
	maxExcess = 4 << 20
	// rowBytes is how many bytes can be hashed in the time that a row takes to read.
	rowBytes = 1 << 10
	// maxDepth is that of SQLite's own cursors.
	maxDepth = 20
)

// Next reads suspected pages, and calls Rows for each leaf that differs, in the table's order. It
// stops after about budget rows, where a page that it reads also counts as one or more. Each call
// descends from the root, because a page may belong to another table by now.
//
// The result replaces t once the transaction has proved valid. Next does not change t.
func (t *Tree) Next(tx Transaction, budget int) (*Tree, error) {
	first, err := tx.Page(1)
	if err != nil {
		return nil, err
	} else if len(first) < 512 {
		return nil, unclear(1)
	}
	d := descent{Transaction: tx, order: t.order, pageSize: len(first), usable: len(first) - int(first[20]), budget: budget, excess: t.root.excess}
	root, err := d.visit(t.root, t.root.page, Span{Through: Bound{At: End}}, 0)
	return &Tree{order: t.order, root: root, pageSize: d.pageSize}, err
}

// Costly reports whether the table was read to its end, and ErrCostly applies to it as a whole.
func (t *Tree) Costly() bool { return !t.Pending() && t.root.excess > maxExcess }

func unclear(page uint32) error { return fmt.Errorf("%w (page %d)", ErrUnclear, page) }

// descent is one call of Next.
type descent struct {
	Transaction
	order            Order
	pageSize, usable int
	budget           int
	excess           int64 // of the whole table
}

// visit returns the node for a page with a span. old is the page's earlier node, or nil.
func (d *descent) visit(old *node, number uint32, span Span, depth int) (*node, error) {
	type ends struct {
		after, through Position
		sum            uint64
	}
	bounds := maphash.Comparable(seed, ends{span.After.At, span.Through.At, span.Through.sum})
	if old == nil {
		old = &node{}
	}
	if old.bounds == bounds && (!old.wanted || d.budget <= 0) {
		return old, nil
	}
	n := &node{watched: watched{page: number}, through: span.Through.At, bounds: bounds}
	if d.budget <= 0 && old.children == nil { // otherwise the children need their new spans now
		n.wanted = true
		return n, nil
	}
	data, err := d.read(number)
	if err != nil {
		return nil, err
	}
	p, ok := parse(data[:d.usable])
	if !ok || depth > maxDepth || p.hasRowid != (d.order.Collations == nil) {
		return nil, unclear(number)
	}
	n.sum = sumOf(data)
	if p.last != 0 {
		return n, d.interior(n, old, p, span, depth)
	}
	d.budget--
	if n.sum == old.sum && bounds == old.bounds && old.overflow == nil && !old.unwatched {
		n.excess = old.excess
		return n, nil
	}
	return n, d.leaf(n, old, p, span)
}

func (d *descent) read(number uint32) ([]byte, error) {
	data, err := d.Page(number)
	if err != nil {
		return data, err
	}
	if len(data) != d.pageSize {
		err = unclear(number)
	}
	return data, err
}

// leaf has the rows of a span read, and watches their overflow pages. SQLite overwrites those in
// place, without a change of the leaf.
func (d *descent) leaf(n, old *node, p page, span Span) error {
	count, size, err := d.Rows(span)
	if err != nil {
		return err
	}
	expected := len(p.cells)
	if !p.hasRowid && span.Through.At != End {
		expected++ // the row in the interior page
	}
	if count != expected {
		return unclear(n.page)
	}
	touched := size
	if !p.hasRowid { // SQLite loads whole rows to compare their keys
		touched = max(size, int(p.spilled()))
	}
	d.budget -= max(count, touched/(2*rowBytes))
	n.excess = p.spilled() - int64(2*size+count*rowBytes)
	d.excess += n.excess - old.excess
	if d.excess > maxExcess && n.excess > 0 { // only the table's end shows whether hashing these pages pays
		n.unwatched = true
		return nil
	}
	for i := range p.cells {
		if _, err = d.watchOverflow(n, p.cells[i], false); err != nil {
			return err
		}
	}
	return nil
}

func (p page) spilled() (size int64) {
	for _, c := range p.cells {
		size += c.spilled
	}
	return size
}

// watchOverflow adds a cell's overflow pages to a node. With whole, it returns the cell's record.
func (d *descent) watchOverflow(n *node, c cell, whole bool) (record []byte, err error) {
	record, next := c.payload, c.overflow
	for left := c.spilled; left > 0; left -= int64(d.usable - 4) {
		data, err := d.read(next)
		if err != nil {
			return nil, err
		}
		n.overflow = append(n.overflow, watched{next, sumOf(data)})
		next = be.Uint32(data)
		if whole {
			record = append(record, data[4:d.usable]...)
		}
	}
	if next != 0 {
		return nil, unclear(n.page)
	}
	return record, nil
}

// interior divides a span among a page's children, and visits them.
func (d *descent) interior(n, old *node, p page, span Span, depth int) error {
	n.excess = p.spilled()
	if min(d.excess, 0)+n.excess > 4*maxExcess { // every descent would read these values
		return ErrCostly
	}
	n.children = make([]*node, len(p.cells)+1)
	part := Span{After: span.After}
	for i := range n.children {
		number := p.last
		part.Through = span.Through
		if i < len(p.cells) {
			bound, err := d.boundOf(n, p.cells[i])
			if err != nil {
				return err
			}
			number, part.Through = p.cells[i].child, bound
		}
		if part.Through.At <= part.After.At {
			return unclear(n.page)
		}
		child, err := d.visit(old.child(number, i), number, part, depth+1)
		if err != nil {
			return err
		}
		n.children[i] = child
		n.wanted = n.wanted || child.wanted
		n.excess += child.excess
		part.After = part.Through
	}
	return nil
}

// child returns the child with a page number, or nil. It is probably at the index.
func (n *node) child(number uint32, index int) *node {
	if index >= len(n.children) || n.children[index].page != number {
		if index = slices.IndexFunc(n.children, func(c *node) bool { return c.page == number }); index < 0 {
			return nil
		}
	}
	return n.children[index]
}

// boundOf returns the bound that a cell of an interior page sets. Without a rowid the cell is a
// row, which belongs to the span that it ends, so the bound has its hash.
func (d *descent) boundOf(n *node, c cell) (b Bound, err error) {
	if d.order.Collations == nil {
		return d.order.Bound([]driver.Value{c.rowid}), nil
	}
	record, err := d.watchOverflow(n, c, true)
	if err != nil {
		return b, err
	}
	key, ok := d.order.keyOf(record)
	if !ok {
		return b, unclear(n.page)
	}
	b = d.order.Bound(key)
	b.sum = sumOf(record)
	return b, nil
}
