package capture

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"outlog/internal/source/captured"
	"outlog/store"
)

// scan is one comparison of a table with its copy.
type scan struct {
	*source
	copy      *tableCopy
	shape     *shape
	plan      plan
	record    captured.Record // as it was when the scan began
	skipped   int64           // rows whose id belongs to another row,
	skippedID string          // and one such id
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
		err = s.guardAgain(ctx)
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
	var kept []*chunk // not counted yet: the equal chunks mostly suffice to pass the guard
	size, dropped := 0, false
	release := func() (err error) {
		for i := 0; i < len(kept) && err == nil; i++ {
			err = g.count(ctx, s.copy, kept[i], false)
		}
		if dropped = dropped || !g.passed(); dropped && g.passed() && err == nil {
			return errAgain
		}
		for i := 0; i < len(kept) && err == nil && !dropped; i++ {
			err = s.storeChunk(ctx, kept[i])
		}
		kept, size = nil, 0
		return err
	}
	err = s.walk(ctx, s.shape, func(c *chunk) error {
		if hashes[c.name] == c.hash {
			g.gone -= int64(c.len())
		} else {
			kept, size = append(kept, c.clone()), size+len(c.buffer)
		}
		if delete(hashes, c.name); g.passed() || size > s.limits.keptBytes {
			return release()
		}
		return nil
	})
	if err == nil {
		err = cmp.Or(release(), g.verdict())
	}
	return slices.Collect(maps.Keys(hashes)), err
}

// storeChunk stores the differences between a chunk and the copy in one transaction. Rows of the
// copy that have left the chunk are only marked, because they may have moved.
func (s *scan) storeChunk(ctx context.Context, c *chunk) error {
	had, left, err := s.copy.inChunk(ctx, c.name, s.plan.current)
	if err != nil {
		return err
	}
	var differing []row
	var ids []string
	for i := range c.len() {
		r := c.at(i)
		if id, same := had[string(r.values)]; same && !slices.Contains(ids, id) { // a row that moves may be seen twice
			delete(had, string(r.values))
		} else {
			differing, ids = append(differing, r), append(ids, idOf(r.key()))
		}
	}
	b := batch{began: time.Now(), chunk: c.name, hash: c.hash[:]}
	copied, err := s.copy.load(ctx, ids)
	if err != nil {
		return err
	}
	rivals, err := s.rivals(ctx, differing, ids, copied)
	if err != nil {
		return err
	}
	seen := map[string]bool{}
	for i, id := range ids {
		if rivals[i] {
			s.skipped, s.skippedID = s.skipped+1, id
			b.hash = nil // compare it again at each scan: the row gets the id once the other is gone
		} else if copied[id], err = s.observe(&b, id, copied[id], differing[i], c.name); err != nil {
			return err
		} else {
			seen[id] = true
		}
	}
	b.left = slices.DeleteFunc(slices.AppendSeq(left, maps.Values(had)), func(id string) bool { return seen[id] })
	return s.commit(ctx, b)
}

// rivals returns the rows whose id belongs to another row of the table. Keys such as 1 and '1'
// have the same id, and so have several NULLs. The id stays with the key that had it first, and
// among equal keys with the row that a look-up finds.
func (s *scan) rivals(ctx context.Context, list []row, ids []string, copied map[string]*copiedRow) (map[int]bool, error) {
	var doubtful []int
	var keys [][]byte
	first := map[string][]byte{}
	for i, id := range ids {
		key := list[i].key()
		if copied[id] != nil {
			old, err := s.copy.stateOf(copied[id])
			if err != nil {
				return nil, err
			}
			first[id] = old.key()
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
		rivals[i] = slices.Equal(owners[n].key(), keys[n]) && !slices.Equal(owners[n].values, list[i].values)
	}
	return rivals, nil
}

// observe adds to a batch what follows from a row's present state, and returns its new copy.
// old is nil for a row that the copy does not have.
func (s *scan) observe(b *batch, id string, old *copiedRow, r row, chunk int64) (*copiedRow, error) {
	now := &copiedRow{id, chunk, s.plan.current, r.values}
	switch {
	case old == nil:
		if kind := kindOfNew(s.record); kind != Skip {
			b.events = append(b.events, s.event(kind, id, state{}, state{s.shape.Layout, unpack(r.values)}, nil, nil))
		}
	case old.layout != now.layout || !slices.Equal(old.data, now.data):
		before, err := s.copy.stateOf(old)
		if err != nil {
			return nil, err
		}
		after := state{s.shape.Layout, unpack(r.values)}
		if names := s.plan.pairings[old.layout].changed(before, after); len(names) > 0 {
			b.events = append(b.events, s.event(updated, id, before, after, names, s.shape.Columns))
		}
	case old.chunk == chunk:
		return old, nil
	}
	b.edits = append(b.edits, edit{old, now})
	return now, nil
}

// deleteMissing looks up each row of the copy that is in no chunk, and deletes it unless it has
// only moved behind the walk.
func (s *scan) deleteMissing(ctx context.Context) error {
	for after := ""; ; {
		missing, err := s.copy.missing(ctx, after)
		if err != nil || len(missing) == 0 {
			return err
		}
		if err := s.confirm(ctx, missing); err != nil {
			return err
		}
		after = missing[len(missing)-1].id
	}
}

// confirm stores what a look-up says about rows of the copy.
func (s *scan) confirm(ctx context.Context, missing []*copiedRow) (err error) {
	b := batch{began: time.Now()}
	states, keys := make([]state, len(missing)), make([][]byte, len(missing))
	for i, old := range missing {
		if states[i], err = s.copy.stateOf(old); err != nil {
			return err
		}
		keys[i] = states[i].key()
	}
	found, err := s.find(ctx, s.shape, keys)
	if err != nil {
		return err
	}
	for i, old := range missing {
		if found[i].values == nil || idOf(found[i].key()) != old.id {
			b.events = append(b.events, s.event(deleted, old.id, states[i], state{}, nil, s.shape.Columns))
			b.edits = append(b.edits, edit{old, nil})
		} else if _, err := s.observe(&b, old.id, old, found[i], noChunk); err != nil {
			return err
		}
	}
	return s.commit(ctx, b)
}

// commit stores a batch, after everything that was read is on the disk: an event must not
// outlive the commit that made it.
func (s *scan) commit(ctx context.Context, b batch) error {
	if b.chunk == noChunk && len(b.edits) == 0 {
		return nil
	}
	if len(b.edits) > 0 {
		defer func() { s.copy.importing += time.Since(b.began) }()
	}
	if err := s.copy.syncAfter(s.reads, s.file.Sync); err != nil {
		return err
	}
	return s.copy.update(ctx, func(tx *store.Tx) error { return s.copy.store(ctx, tx, b) })
}
