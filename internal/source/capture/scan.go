package capture

import (
	"context"
	"slices"
	"time"

	"outlog/internal/base/pages"
	"outlog/internal/base/private"
	"outlog/internal/source/capturestate"
	"outlog/store"
)

// scan is one comparison of a table with its copy. It proceeds in short steps, so that the tables
// of a file can take turns:
//
//	compare the suspected parts ─► tidy the index ─► guard ─► delete the missing rows ─► send a requested snapshot
type scan struct {
	*table
	shape  *shape
	plan   plan
	record capturestate.Record // as it was when the scan began
	fileID string              // of the application's file at that time
	size   int64               // of that file
	logged bool                // the write-ahead log has shown every commit since the last scan
	took   time.Duration

	part      part
	indexing  indexing
	guarded   bool   // the deletions have passed the guard
	confirmed string // the id of the last missing row that was looked up
	deleted   bool   // all of them were
}

// step does the next piece of work, and reports whether more follows.
func (s *scan) step(ctx context.Context) (more bool, err error) {
	switch {
	case s.fillsIndex():
		err = s.fillIndex(ctx)
	case s.walk.pending():
		if err = s.walk.next(ctx, &s.source, &s.part); err == nil && len(s.part.spans) > 0 {
			err = s.compare(ctx, &s.part)
		}
	case s.copy.index != indexExact:
		err = s.tidyIndex(ctx)
	case !s.guarded:
		s.guarded, err = true, s.guard(ctx)
	case !s.deleted:
		err = s.deleteMissing(ctx)
	case s.record.Resending:
		return s.resend(ctx)
	default:
		return false, nil
	}
	return true, err
}

// compare stores the differences between a part and the copy in one transaction. Rows of the copy
// that have left the part are only marked as missing, because they may have moved.
func (s *scan) compare(ctx context.Context, p *part) (err error) {
	differing, left, whole, err := s.copy.differences(ctx, p, s.plan.current, s.limits.partRows)
	defer func() {
		if err != nil || !whole {
			s.walk.repeat(p)
		}
	}()
	if err != nil {
		return err
	}
	if len(differing)+len(left) == 0 {
		return nil
	}
	began, ids := time.Now(), make([]string, len(differing))
	for i, r := range differing {
		ids[i] = idOf(r.key())
	}
	copied, err := s.copy.load(ctx, selectIDs, ids)
	if err != nil {
		return err
	}
	rivals, err := s.idCollisions(ctx, differing, ids, copied)
	if err != nil {
		return err
	}
	var edits []edit
	var skips int64
	seen := map[string]bool{}
	for i, id := range ids {
		if rivals[i] {
			skips++
			s.skipped.id = id
			continue
		}
		e, err := s.observe(id, copied[id], differing[i])
		if err != nil {
			return err
		}
		seen[id], copied[id] = true, e.now
		if e.old == nil || !e.old.equal(e.now) {
			edits = append(edits, e)
		}
	}
	for _, old := range left {
		if !seen[old.id] {
			edits = append(edits, edit{old: old, now: &copiedRow{id: old.id}})
		}
	}
	stored, err := s.commit(ctx, edits, began)
	s.indexing.note(edits[:stored])
	for _, e := range edits[:stored] {
		// The page that this row has left could get its old bytes back before it is read again.
		if e.old != nil && e.old.position != nowhere && !p.has(e.old.position) {
			s.walk.forget(e.old.position, e.old.position)
		}
	}
	if whole = whole && stored == len(edits); whole && skips > 0 {
		s.skipped.rows += skips
		s.skipped.spans = append(s.skipped.spans, p.spans...)
	}
	return err
}

// idCollisions returns the rows whose id belongs to another row of the table. Keys such as 1 and '1'
// have the same id, and so have several NULLs. The id stays with the key that had it first, and
// among equal keys with the row that a look-up finds.
func (s *scan) idCollisions(ctx context.Context, list []row, ids []string, copied map[string]*copiedRow) (map[int]bool, error) {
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
			doubtful = append(doubtful, i)
			keys = append(keys, first[id])
		}
	}
	owners, err := s.find(ctx, s.shape, keys)
	if err != nil {
		return nil, err
	}
	rivals := map[int]bool{}
	for n, i := range doubtful {
		isOwner := slices.Equal(owners[n].position, list[i].position)
		if s.shape.sharesPositions {
			isOwner = isOwner && slices.Equal(owners[n].values, list[i].values)
		}
		rivals[i] = slices.Equal(owners[n].key(), keys[n]) && !isOwner
	}
	return rivals, nil
}

// observe returns what follows from a row's present state. old is nil for a row that the copy does
// not have.
func (s *scan) observe(id string, old *copiedRow, r row) (e edit, err error) {
	e = edit{old: old, now: &copiedRow{id, pages.Position(r.position), s.plan.current, r.values}}
	c := &change{kind: kindOfNew(s.record), id: id}
	if old != nil {
		if c.before, err = s.copy.stateOf(old); err != nil {
			return e, err
		}
	}
	c.after = s.shape.stateOf(r, c.before)
	if s.shape.dropped != nil {
		e.now.data = c.after.packed()
	}
	if old != nil {
		c.kind, c.changed = updated, s.plan.pairings[old.layout].changed(c.before, c.after)
	}
	if c.kind != Skip && (old == nil || c.changed != nil) {
		e.change = c
	}
	return e, nil
}

// deleteMissing looks up the next missing rows by their keys, and deletes those that are gone. A row
// that is found has moved to a page that has changed since, so the next scan reads it.
func (s *scan) deleteMissing(ctx context.Context) error {
	if s.deleted = s.copy.missing == 0; s.deleted {
		return nil
	}
	began := time.Now()
	missing, err := s.copy.missingAfter(ctx, s.confirmed)
	if err != nil {
		return err
	}
	s.deleted = len(missing) == 0
	if s.deleted {
		return nil
	}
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
	var edits []edit
	for i, old := range missing {
		if found[i].values != nil && idOf(found[i].key()) == old.id {
			continue
		}
		e := edit{old: old}
		if s.Deletions != Ignore {
			e.change = &change{kind: deleted, id: old.id, before: states[i]}
		}
		edits = append(edits, e)
	}
	stored, err := s.commit(ctx, edits, began)
	s.confirmed = missing[len(missing)-1].id
	if err != nil {
		return err
	}
	if stored < len(edits) {
		s.confirmed = edits[stored-1].old.id
	}
	return err
}

// commit stores the first edits with their events, and returns how many: all, unless lookups take
// long. It first syncs the application's file, because an event must not outlive the commit that made it.
func (s *scan) commit(ctx context.Context, edits []edit, began time.Time) (stored int, err error) {
	if len(edits) == 0 {
		return 0, nil
	}
	var changes []*change
	for _, e := range edits {
		if e.change != nil {
			changes = append(changes, e.change)
		}
	}
	events, err := s.events(ctx, s.shape, changes)
	if err != nil {
		return 0, err
	}
	if len(events) < len(changes) {
		edits = edits[:slices.IndexFunc(edits, func(e edit) bool { return e.change == changes[len(events)] })]
	}
	if err := s.copy.syncAfter(s.reads, s.file.Sync); err != nil {
		return 0, err
	}
	if err := s.copy.store(ctx, edits, events); err != nil {
		return 0, err
	}
	s.importing += time.Since(began)
	return len(edits), nil
}

// resend sends the next part of a snapshot from the copy, and reports whether more follows. Its
// cursor commits with its events, so it continues after a crash.
func (s *scan) resend(ctx context.Context) (more bool, err error) {
	began := time.Now()
	var after string
	if err := private.Reader(s.copy.db).QueryRowContext(ctx, `SELECT resend_after FROM capture_tables WHERE id = ?`, s.copy.source).Scan(&after); err != nil {
		return false, err
	}
	rows, err := s.copy.list(ctx, selectAfter, after)
	changes := make([]*change, len(rows))
	if err != nil {
		return false, err
	}
	for i := range rows {
		changes[i] = &change{kind: snapshot, id: rows[i].id}
		if changes[i].after, err = s.copy.stateOf(rows[i]); err != nil {
			return false, err
		}
	}
	events, err := s.events(ctx, s.shape, changes)
	if err != nil {
		return false, err
	}
	var cursor any
	if more = len(events) > 0; more {
		cursor = rows[len(events)-1].id
	}
	err = s.copy.update(ctx, func(tx *store.Tx) error {
		_, err := s.copy.log.Append(ctx, tx, events...)
		if err == nil { // an operator may have asked for another snapshot meanwhile
			_, err = tx.ExecContext(ctx, `UPDATE capture_tables SET resend_after = ? WHERE id = ? AND resend_after = ?`, cursor, s.copy.source, after)
		}
		return err
	})
	if err == nil && !more {
		s.update(func(status *Status) { status.Gap = "" })
	}
	s.importing += time.Since(began)
	return more, err
}
