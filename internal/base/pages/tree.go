package pages

import (
	"cmp"
	"hash/maphash"
	"io"
	"slices"
)

// Tree is what is known of one table's pages. It serves one definition of the table, because a
// migration can change the rows without changing a page.
type Tree struct {
	order    Order
	root     *node
	pageSize int
	queue    []watched // pages that the sweep has yet to check, by number
}

// watched is a page with the hash of its bytes.
type watched struct {
	page uint32
	sum  uint64 // 0 if it is not known
}

// node is a page of the b-tree. The spans of its children make up its own span.
type node struct {
	watched
	wanted    bool     // it must be read again, or a page below it must
	unwatched bool     // its overflow pages were not hashed, so every change makes it a suspect
	through   Position // the end of its span
	bounds    uint64   // a hash of both ends
	excess    int64    // see maxExcess; it includes the children
	children  []*node
	overflow  []watched
}

var seed = maphash.MakeSeed()

func sumOf(data []byte) uint64 { return maphash.Bytes(seed, data) | 1 }

// New returns a Tree that suspects the whole table.
func New(root uint32, order Order) *Tree {
	return &Tree{order: order, root: &node{watched: watched{page: root}, wanted: true, through: End}}
}

// Suspect marks the pages that the changes list. After a gap it also begins a sweep.
func (t *Tree) Suspect(c Changes) {
	if len(c.pages) > 0 || c.Gap {
		t.root.suspect(c.pages)
	}
	if c.Gap {
		t.queue = t.root.appendPages(nil)
		slices.SortFunc(t.queue, func(a, b watched) int { return cmp.Compare(a.page, b.page) })
	}
}

func (n *node) suspect(pages map[uint32]bool) bool {
	n.wanted = n.wanted || n.unwatched || pages[n.page] || slices.ContainsFunc(n.overflow, func(w watched) bool { return pages[w.page] })
	for _, child := range n.children {
		n.wanted = child.suspect(pages) || n.wanted
	}
	return n.wanted
}

func (n *node) appendPages(list []watched) []watched {
	if n.sum != 0 {
		list = append(append(list, n.watched), n.overflow...)
	}
	for _, child := range n.children {
		list = child.appendPages(list)
	}
	return list
}

// Forget makes Next report each span that has a position from first to last, even if its page is
// unchanged. The caller's copy of those rows is no longer what the page held.
func (t *Tree) Forget(first, last Position) { t.root.forget(first, last) }

func (n *node) forget(first, last Position) {
	n.wanted, n.sum = true, 0
	for _, child := range n.children {
		if child.through >= first {
			child.forget(first, last)
		}
		if child.through >= last {
			return
		}
	}
}

// Sweeping reports whether Sweep has work left.
func (t *Tree) Sweeping() bool { return len(t.queue) > 0 }

// Pending reports whether Sweep or Next has work left.
func (t *Tree) Pending() bool { return t.Sweeping() || t.root.wanted }

// A sweep reads neighbouring pages with one call, up to runBytes, and returns after sweepBytes.
const (
	runBytes   = 128 << 10
	sweepBytes = 16 << 20
)

// Sweep compares the next known pages with the file itself. It takes no lock: a page that is torn,
// uncommitted, unreadable or newer in the write-ahead log is merely suspected.
func (t *Tree) Sweep(file io.ReaderAt) {
	buffer, differing := make([]byte, min(runBytes, len(t.queue)*t.pageSize)), map[uint32]bool{}
	for left := sweepBytes; left > 0 && t.Sweeping(); {
		n := 1
		for n < len(t.queue) && (n+1)*t.pageSize <= len(buffer) && t.queue[n].page == t.queue[n-1].page+1 {
			n++
		}
		_, err := file.ReadAt(buffer[:n*t.pageSize], int64(t.queue[0].page-1)*int64(t.pageSize))
		for i, w := range t.queue[:n] {
			if err != nil || sumOf(buffer[i*t.pageSize:][:t.pageSize]) != w.sum {
				differing[w.page] = true
			}
		}
		t.queue = t.queue[n:]
		left -= n * t.pageSize
	}
	if !t.Sweeping() {
		t.queue = nil // frees its array
	}
	t.Suspect(Changes{pages: differing})
}
