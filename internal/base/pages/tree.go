package pages

import (
	"cmp"
	"hash/maphash"
	"io"
	"slices"
)

// Tree mirrors the b-tree of one table, with a hash of each page. It is valid for one definition of
// the table, because a migration can change the rows without changing a page.
type Tree struct {
	order      Order
	root       *node
	pageSize   int
	sweepQueue []pageHash // The pages that Sweep has yet to check, sorted by page number.
}

// pageHash is a page with the hash of its bytes.
type pageHash struct {
	page uint32
	hash uint64 // It is 0 if the content is unknown.
}

// node is a page of the b-tree. The spans of its children make up its own span.
type node struct {
	pageHash
	dirty             bool     // This page or a page below it must be read again.
	overflowNotHashed bool     // If set, any change to the file makes the page dirty.
	through           Position // The end of the page's span.
	spanHash          uint64
	excessBytes       int64 // The total for this subtree; see maxExcessBytes.
	children          []*node
	overflow          []pageHash
}

var hashSeed = maphash.MakeSeed()

// hashOf never returns 0, because 0 stands for an unknown hash.
func hashOf(data []byte) uint64 { return maphash.Bytes(hashSeed, data) | 1 }

// NewTree returns a Tree for the table with the given root page. The whole table starts out dirty.
func NewTree(root uint32, order Order) *Tree {
	return &Tree{order: order, root: &node{pageHash: pageHash{page: root}, dirty: true, through: End}}
}

// MarkDirty marks the changed pages as dirty. If the changes are incomplete, it also starts a sweep.
func (t *Tree) MarkDirty(changes Changes) {
	if len(changes.pages) > 0 || changes.Incomplete {
		t.root.markDirty(changes.pages)
	}
	if changes.Incomplete {
		t.sweepQueue = t.root.appendHashes(nil)
		slices.SortFunc(t.sweepQueue, func(a, b pageHash) int { return cmp.Compare(a.page, b.page) })
	}
}

func (n *node) markDirty(pages map[uint32]bool) bool {
	n.dirty = n.dirty || n.overflowNotHashed || pages[n.page] || slices.ContainsFunc(n.overflow, func(w pageHash) bool { return pages[w.page] })
	for _, child := range n.children {
		n.dirty = child.markDirty(pages) || n.dirty
	}
	return n.dirty
}

// appendHashes appends all known page hashes of this subtree, including overflow pages.
func (n *node) appendHashes(list []pageHash) []pageHash {
	if n.hash != 0 {
		list = append(append(list, n.pageHash), n.overflow...)
	}
	for _, child := range n.children {
		list = child.appendHashes(list)
	}
	return list
}

// Invalidate makes ReadDirty report the spans that overlap the positions from first to last, even
// if their pages are unchanged. Call it when the copy of those rows no longer matches the pages.
func (t *Tree) Invalidate(first, last Position) { t.root.invalidate(first, last) }

func (n *node) invalidate(first, last Position) {
	n.dirty, n.hash = true, 0
	for _, child := range n.children {
		if child.through >= first {
			child.invalidate(first, last)
		}
		if child.through >= last {
			return
		}
	}
}

// IsSweeping reports whether Sweep has work left.
func (t *Tree) IsSweeping() bool { return len(t.sweepQueue) > 0 }

// HasWork reports whether Sweep or ReadDirty has work left.
func (t *Tree) HasWork() bool { return t.IsSweeping() || t.root.dirty }

// Sweep reads adjacent pages in one call of up to maxReadBytes, and returns after maxSweepBytes.
const (
	maxReadBytes  = 128 << 10
	maxSweepBytes = 16 << 20
)

// Sweep compares the next known pages with the file itself. It takes no lock: a page that is torn,
// uncommitted, unreadable or newer in the write-ahead log is merely suspected.
func (t *Tree) Sweep(file io.ReaderAt) {
	buffer, differing := make([]byte, min(maxReadBytes, len(t.sweepQueue)*t.pageSize)), map[uint32]bool{}
	for left := maxSweepBytes; left > 0 && t.IsSweeping(); {
		n := 1
		for n < len(t.sweepQueue) && (n+1)*t.pageSize <= len(buffer) && t.sweepQueue[n].page == t.sweepQueue[n-1].page+1 {
			n++
		}
		_, err := file.ReadAt(buffer[:n*t.pageSize], int64(t.sweepQueue[0].page-1)*int64(t.pageSize))
		for i, w := range t.sweepQueue[:n] {
			if err != nil || hashOf(buffer[i*t.pageSize:][:t.pageSize]) != w.hash {
				differing[w.page] = true
			}
		}
		t.sweepQueue = t.sweepQueue[n:]
		left -= n * t.pageSize
	}
	if !t.IsSweeping() {
		t.sweepQueue = nil // frees its array
	}
	t.MarkDirty(Changes{pages: differing})
}
