package capture

import (
	"context"
	"errors"
	"maps"
	"slices"

	"outlog/store"
)

// scan is one comparison of a table with its copy.
type scan struct {
	*source
	copy    *tableCopy
	shape   *shape
	record  record // as it was when the scan began
	skipped int64  // rows whose id belongs to another row
}

// run makes an event of each difference, and brings the copy up to date.
func (s *scan) run(ctx context.Context) error {
	unseen, err := s.compare(ctx, s.guard(s.record.Rows))
	if errors.Is(err, errAgain) {
		unseen, err = s.compare(ctx, &guard{})
	}
	if err == nil {
		err = s.copy.dissolve(ctx, unseen)
	}
	if err == nil {
		err = s.deleteMissing(ctx)
	}
	return err
}

// errAgain ends a walk that has passed the guard, but could not keep all differences until then.
var errAgain = errors.New("the walk must begin again")

// compare walks the table, and stores the chunks that differ from the copy, but none before the
// guard has passed. It returns the names of the copy's chunks that the table no longer has.
func (s *scan) compare(ctx context.Context, g *guard) (unseen []int64, err error) {
	hashes, err := s.copy.hashes(ctx)
	if err != nil {
		return nil, err
	}
	var kept []*chunk
	size, dropped := 0, false
	err = s.walk(ctx, s.shape, func(c *chunk) error {
		same := hashes[c.name] == c.hash
		delete(hashes, c.name)
		if err := g.count(ctx, s.copy, c, same); err != nil {
			return err
		}
		if !same && !dropped {
			kept, size = append(kept, c.clone()), size+len(c.buffer)
		}
		switch {
		case !g.passed() && size > s.limits.keptBytes:
			kept, dropped = nil, true
		case !g.passed():
		case dropped:
			return errAgain
		default:
			for ; len(kept) > 0; kept = slices.Delete(kept, 0, 1) {
				if err := s.storeChunk(ctx, kept[0]); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err == nil {
		err = g.verdict()
	}
	return slices.Collect(maps.Keys(hashes)), err
}

// storeChunk stores the differences between a chunk and the copy in one transaction. Rows of the
// copy that have left the chunk are only marked, because they may have moved.
func (s *scan) storeChunk(ctx context.Context, c *chunk) error {
	ids := c.ids()
	copied, err := s.copy.load(ctx, c.name, ids)
	if err != nil {
		return err
	}
	rivals, err := s.rivals(ctx, c, ids, copied)
	if err != nil {
		return err
	}
	b, seen := batch{chunk: c.name, hash: c.hash[:]}, map[string]bool{}
	for i, id := range ids {
		if rivals[i] {
			s.skipped++
			b.hash = nil // compare it again at each scan: the row gets the id once the other is gone
			continue
		}
		now, err := s.observe(&b, id, copied[id], c.at(i), c.name)
		if err != nil {
			return err
		}
		copied[id], seen[id] = now, true
	}
	for id, old := range copied {
		if old.chunk == c.name && !seen[id] {
			b.left = append(b.left, id)
		}
	}
	return s.commit(ctx, b)
}

// rivals returns the rows of a chunk whose id belongs to another row of the table. Keys such as
// 1 and '1' have the same id, and so have several NULLs. The id stays with the key that had it
// first, and among equal keys with the row that a look-up finds.
func (s *scan) rivals(ctx context.Context, c *chunk, ids []string, copied map[string]*copiedRow) (map[int]bool, error) {
	var doubtful []int
	var keys [][]byte
	first := map[string][]byte{}
	for i, id := range ids {
		key := c.at(i).key()
		if old := copied[id]; old != nil {
			first[id] = old.key
		} else if first[id] == nil {
			first[id] = key
		}
		if !slices.Equal(first[id], key) || slices.Contains(unpack(key), nil) {
			doubtful, keys = append(doubtful, i), append(keys, first[id])
		}
	}
	owners, err := s.find(ctx, s.shape, keys)
	if err != nil {
		return nil, err
	}
	rivals := map[int]bool{}
	for n, i := range doubtful {
		rivals[i] = slices.Equal(owners[n].key(), keys[n]) && !slices.Equal(owners[n].values, c.at(i).values)
	}
	return rivals, nil
}

// observe adds to a batch what follows from a row's present state, and returns its new copy.
// old is nil for a row that the copy does not have.
func (s *scan) observe(b *batch, id string, old *copiedRow, r row, chunk int64) (*copiedRow, error) {
	after := objectOf(s.shape.names, r)
	now := &copiedRow{id: id, chunk: chunk, key: r.key(), data: string(after.appendTo(nil))}
	key := after[:s.shape.keys]
	switch {
	case old == nil:
		if kind := s.record.kindOfNew(); kind != Skip {
			b.events = append(b.events, s.event(kind, id, key, nil, after, nil))
		}
	case old.data != now.data:
		before, err := parseObject(old.data)
		if err != nil {
			return nil, err
		}
		if names := changed(before, after); len(names) > 0 {
			b.events = append(b.events, s.event(updated, id, key, before.only(s.shape.names), after, names))
		}
	case old.chunk == chunk && slices.Equal(old.key, now.key):
		return old, nil
	}
	b.edits = append(b.edits, edit{old, now})
	return now, nil
}

// deleteMissing looks up each row of the copy that is in no chunk, and deletes it unless it has
// only moved behind the walk.
func (s *scan) deleteMissing(ctx context.Context) error {
	if err := s.guardAgain(ctx); err != nil {
		return err
	}
	for after := ""; ; {
		missing, err := s.copy.missing(ctx, after)
		if err != nil || len(missing) == 0 {
			return err
		}
		keys := make([][]byte, len(missing))
		for i, old := range missing {
			keys[i], after = old.key, old.id
		}
		found, err := s.find(ctx, s.shape, keys)
		var b batch
		for i := 0; i < len(missing) && err == nil; i++ {
			if old := missing[i]; found[i].values != nil && idOf(found[i].key()) == old.id {
				_, err = s.observe(&b, old.id, old, found[i], noChunk)
			} else {
				err = s.delete(&b, old)
			}
		}
		if err == nil {
			err = s.commit(ctx, b)
		}
		if err != nil {
			return err
		}
	}
}

// delete adds the deletion of a row to a batch.
func (s *scan) delete(b *batch, old *copiedRow) error {
	before, key, err := old.parse()
	if err == nil {
		b.events = append(b.events, s.event(deleted, old.id, key, before.only(s.shape.names), nil, nil))
		b.edits = append(b.edits, edit{old, nil})
	}
	return err
}

// commit stores a batch, after everything that was read is on the disk: an event must not
// outlive the commit that made it.
func (s *scan) commit(ctx context.Context, b batch) error {
	if b.chunk == noChunk && len(b.edits) == 0 {
		return nil
	}
	if err := s.copy.syncAfter(s.reads, s.file.Sync); err != nil {
		return err
	}
	return s.copy.update(ctx, func(tx *store.Tx) error { return s.copy.store(ctx, tx, b) })
}
