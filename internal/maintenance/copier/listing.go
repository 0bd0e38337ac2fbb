package copier

import (
	"cmp"
	"context"
	"slices"

	"github.com/benbjohnson/litestream"
	"github.com/superfly/ltx"
)

// listing has the objects of one file by their level, in the order of their last copies.
type listing map[int][]object

func listFile(ctx context.Context, client litestream.ReplicaClient) (listing, error) {
	byLevel := listing{}
	for _, level := range allLevels {
		objects, err := listLevel(ctx, client, level)
		if err != nil {
			return nil, err
		}
		byLevel[level] = objects
	}
	return byLevel, nil
}

func (l listing) all() (objects []object) {
	for _, level := range allLevels {
		objects = append(objects, l[level]...)
	}
	return objects
}

// last returns the object of a level that has the latest copy, or nil.
func (l listing) last(level int) object {
	if len(l[level]) == 0 {
		return nil
	}
	return l[level][len(l[level])-1]
}

// search returns the index of a level's first object that reaches a copy.
func (l listing) search(level int, id ltx.TXID) int {
	index, _ := slices.BinarySearchFunc(l[level], id, func(o object, id ltx.TXID) int { return cmp.Compare(o.MaxTXID, id) })
	return index
}

// add replaces an object with the same name, as the store does.
func (l listing) add(o object) {
	l[o.Level] = slices.DeleteFunc(l[o.Level], func(old object) bool { return old.MinTXID == o.MinTXID && old.MaxTXID == o.MaxTXID })
	l[o.Level] = slices.Insert(l[o.Level], l.search(o.Level, o.MaxTXID), o)
}

// covers reports whether an object of a level has all copies of another.
func (l listing) covers(level int, o object) bool {
	index := l.search(level, o.MaxTXID)
	return index < len(l[level]) && l[level][index].MinTXID <= o.MinTXID
}

// restorableThrough returns the last copy that a restore reaches, or 0.
func (l listing) restorableThrough() ltx.TXID {
	snapshot := l.last(snapshotLevel)
	if snapshot == nil {
		return 0
	}

	later := l.plan()
	if len(later) == 0 {
		return snapshot.MaxTXID
	}
	return later[len(later)-1].MaxTXID
}

// plan returns the objects that continue the last snapshot without a gap, as far as they reach. Objects may overlap,
// because a write that has failed may have arrived anyway. The file has a snapshot.
func (l listing) plan() (links []object) {
	byStart := slices.SortedFunc(slices.Values(l.all()), func(a, b object) int {
		return cmp.Or(cmp.Compare(a.MinTXID, b.MinTXID), cmp.Compare(b.MaxTXID, a.MaxTXID), cmp.Compare(b.Level, a.Level))
	})

	after := l.last(snapshotLevel).MaxTXID
	for _, candidate := range byStart {
		if ltx.IsContiguous(after, candidate.MinTXID, candidate.MaxTXID) {
			links = append(links, candidate)
			after = candidate.MaxTXID
		}
	}
	return links
}
