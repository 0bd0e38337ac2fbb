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
	hash uint64 // 0 if the content is unknown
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

// markDirty marks the changed pages in this subtree, and their ancestors. It reports whether n is
// dirty afterwards.
func (n *node) markDirty(changed map[uint32]bool) bool {
	isChanged := func(h pageHash) bool { return changed[h.page] }
	if !n.dirty {
		n.dirty = n.overflowNotHashed || changed[n.page] || slices.ContainsFunc(n.overflow, isChanged)
	}

	for _, child := range n.children {
		if child.markDirty(changed) {
			n.dirty = true
		}
	}
	return n.dirty
}

// appendHashes appends all known page hashes of this subtree, including overflow pages.
func (n *node) appendHashes(list []pageHash) []pageHash {
	if n.hash != 0 {
		list = append(list, n.pageHash)
		list = append(list, n.overflow...)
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

// Sweep hashes the next pages of sweepQueue directly in the file, and marks the pages that differ
// as dirty. It needs no lock. If a page is torn, uncommitted, unreadable or newer in the WAL, the
// only consequence is that ReadDirty reads it again.
func (t *Tree) Sweep(file io.ReaderAt) {
	buffer := make([]byte, min(maxReadBytes, len(t.sweepQueue)*t.pageSize))
	changed := map[uint32]bool{}

	for remaining := maxSweepBytes; remaining > 0 && t.IsSweeping(); {
		run := t.popAdjacentPages(len(buffer))
		runBytes := len(run) * t.pageSize
		_, err := file.ReadAt(buffer[:runBytes], int64(run[0].page-1)*int64(t.pageSize))
		isUnreadable := err != nil

		for i, expected := range run {
			data := buffer[i*t.pageSize:][:t.pageSize]
			if isUnreadable || hashOf(data) != expected.hash {
				changed[expected.page] = true
			}
		}
		remaining -= runBytes
	}

	if !t.IsSweeping() {
		t.sweepQueue = nil // This frees the backing array.
	}
	t.MarkDirty(Changes{pages: changed})
}

// popAdjacentPages removes a run of consecutive pages from the front of sweepQueue. The run has at
// least one page, and at most maxBytes.
func (t *Tree) popAdjacentPages(maxBytes int) []pageHash {
	queue := t.sweepQueue
	n := 1
	for n < len(queue) && (n+1)*t.pageSize <= maxBytes && queue[n].page == queue[n-1].page+1 {
		n++
	}

	t.sweepQueue = queue[n:]
	return queue[:n]
}
