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

// scan is one comparison of a table with its copy. It runs in short steps, so that the tables of a
// file can be served round-robin. Its phases are:
//
//  1. Compare the rows that may have changed, one batch at a time.
//  2. Prune the copy's index (see index.go).
//  3. Run the deletion guard, which holds a mass deletion.
//  4. Delete the missing rows.
//  5. Send a snapshot, if an operator has requested one.
type scan struct {
	*table
	schema *tableSchema
	plan   layoutPlan

	// These fields describe the table's record and the application's file when the scan began.
	record   capturestate.Record
	fileID   string
	fileSize int64

	sawEveryCommit bool // The WAL had every commit since the previous scan.
	duration       time.Duration

	batch         rowBatch
	indexProgress indexProgress
	guardChecked  bool
	deleteCursor  string // The id of the last missing row that was looked up.
	deletionsDone bool
}

// step does the next piece of work, and reports whether more follows.
func (s *scan) step(ctx context.Context) (more bool, err error) {
	switch {
	case s.shouldPrefillIndex():
		err = s.prefillIndex(ctx)
	case s.walker.hasWork():
		if err = s.walker.readBatch(ctx, &s.tableReader, &s.batch); err == nil && len(s.batch.spans) > 0 {
			err = s.compareBatch(ctx, &s.batch)
		}
	case s.copy.index != indexExact:
		err = s.pruneIndex(ctx)
	case !s.guardChecked:
		s.guardChecked, err = true, s.runDeletionGuard(ctx)
	case !s.deletionsDone:
		err = s.deleteMissing(ctx)
	case s.record.Resending:
		return s.sendSnapshotBatch(ctx)
	default:
		return false, nil
	}
	return true, err
}

// compareBatch stores the differences between a part and the copy in one transaction. Rows of the copy
// that have left the part are only marked as missing, because they may have moved.
func (s *scan) compareBatch(ctx context.Context, p *rowBatch) (err error) {
	differing, left, whole, err := s.copy.diff(ctx, p, s.plan.current, s.limits.batchRows)
	defer func() {
		if err != nil || !whole {
			s.walker.rewind(p)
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
		ids[i] = aggregateID(r.key())
	}
	copied, err := s.copy.loadByID(ctx, selectByIDs, ids)
	if err != nil {
		return err
	}
	rivals, err := s.findIDCollisions(ctx, differing, ids, copied)
	if err != nil {
		return err
	}
	var edits []copyEdit
	var skips int64
	seen := map[string]bool{}
	for i, id := range ids {
		if rivals[i] {
			skips++
			s.skipped.exampleID = id
			continue
		}
		e, err := s.editForRow(id, copied[id], differing[i])
		if err != nil {
			return err
		}
		seen[id], copied[id] = true, e.newRow
		if e.oldRow == nil || !e.oldRow.equal(e.newRow) {
			edits = append(edits, e)
		}
	}
	for _, old := range left {
		if !seen[old.id] {
			edits = append(edits, copyEdit{oldRow: old, newRow: &copiedRow{id: old.id}})
		}
	}
	stored, err := s.commitEdits(ctx, edits, began)
	s.indexProgress.countOutOfOrder(edits[:stored])
	for _, e := range edits[:stored] {
		// The page that this row has left could get its old bytes back before it is read again.
		if e.oldRow != nil && e.oldRow.position != missingPosition && !p.covers(e.oldRow.position) {
			s.walker.invalidate(e.oldRow.position, e.oldRow.position)
		}
	}
	if whole = whole && stored == len(edits); whole && skips > 0 {
		s.skipped.count += skips
		s.skipped.spans = append(s.skipped.spans, p.spans...)
	}
	return err
}

// findIDCollisions returns the rows whose id belongs to another row of the table. Keys such as 1 and '1'
// have the same id, and so have several NULLs. The id stays with the key that had it first, and
// among equal keys with the row that a look-up finds.
func (s *scan) findIDCollisions(ctx context.Context, list []packedRow, ids []string, copied map[string]*copiedRow) (map[int]bool, error) {
	var doubtful []int
	var keys [][]byte
	first := map[string][]byte{}
	for i, id := range ids {
		key := list[i].key()
		if copied[id] != nil {
			old, err := s.copy.decodeRow(copied[id])
			if err != nil {
				return nil, err
			}
			first[id] = old.packedKey()
		} else if first[id] == nil {
			first[id] = key
		}
		if !slices.Equal(first[id], key) || slices.Contains(unpack(key), nil) {
			doubtful = append(doubtful, i)
			keys = append(keys, first[id])
		}
	}
	owners, err := s.findByKeys(ctx, s.schema, keys)
	if err != nil {
		return nil, err
	}
	rivals := map[int]bool{}
	for n, i := range doubtful {
		isOwner := slices.Equal(owners[n].position, list[i].position)
		if s.schema.mayRepeatPositions {
			isOwner = isOwner && slices.Equal(owners[n].values, list[i].values)
		}
		rivals[i] = slices.Equal(owners[n].key(), keys[n]) && !isOwner
	}
	return rivals, nil
}

// editForRow returns what follows from a row's present state. old is nil for a row that the copy does
// not have.
func (s *scan) editForRow(id string, old *copiedRow, r packedRow) (e copyEdit, err error) {
	e = copyEdit{oldRow: old, newRow: &copiedRow{id, pages.Position(r.position), s.plan.current, r.values}}
	c := &rowChange{kind: kindForNewRow(s.record), id: id}
	if old != nil {
		if c.before, err = s.copy.decodeRow(old); err != nil {
			return e, err
		}
	}
	c.after = s.schema.decodeRow(r, c.before)
	if s.schema.droppedColumns != nil {
		e.newRow.data = c.after.packedValues()
	}
	if old != nil {
		c.kind, c.changedColumns = kindUpdated, s.plan.mappings[old.layout].changedColumns(c.before, c.after)
	}
	if c.kind != Skip && (old == nil || c.changedColumns != nil) {
		e.change = c
	}
	return e, nil
}

// deleteMissing looks up the next batch of missing rows by key, and deletes from the copy the rows
// that the table no longer has.
func (s *scan) deleteMissing(ctx context.Context) error {
	if s.deletionsDone = s.copy.missingCount == 0; s.deletionsDone {
		return nil
	}
	startedAt := time.Now()
	missing, err := s.copy.listMissing(ctx, s.deleteCursor)
	if err != nil {
		return err
	}
	s.deletionsDone = len(missing) == 0
	if s.deletionsDone {
		return nil
	}
	images, keys := make([]rowImage, len(missing)), make([][]byte, len(missing))
	for i, old := range missing {
		if images[i], err = s.copy.decodeRow(old); err != nil {
			return err
		}
		keys[i] = images[i].packedKey()
	}
	found, err := s.findByKeys(ctx, s.schema, keys)
	if err != nil {
		return err
	}

	var edits []copyEdit
	for i, old := range missing {
		if found[i].values != nil && aggregateID(found[i].key()) == old.id {
			continue
		}

		e := copyEdit{oldRow: old}
		if s.Deletions != Ignore {
			e.change = &rowChange{kind: kindDeleted, id: old.id, before: images[i]}
		}
		edits = append(edits, e)
	}

	stored, err := s.commitEdits(ctx, edits, startedAt)
	s.deleteCursor = missing[len(missing)-1].id
	if err != nil {
		return err
	}
	if stored < len(edits) {
		s.deleteCursor = edits[stored-1].oldRow.id
	}
	return err
}

// commitEdits stores edits with their events, and returns how many it has stored. If the lookups
// are slow, it stores only the first edits. It adds the time since startedAt to storeTime.
func (s *scan) commitEdits(ctx context.Context, edits []copyEdit, startedAt time.Time) (stored int, err error) {
	if len(edits) == 0 {
		return 0, nil
	}

	var changes []*rowChange
	for _, e := range edits {
		if e.change != nil {
			changes = append(changes, e.change)
		}
	}
	events, err := s.buildEvents(ctx, s.schema, changes)
	if err != nil {
		return 0, err
	}
	if len(events) < len(changes) {
		edits = edits[:slices.IndexFunc(edits, func(e copyEdit) bool { return e.change == changes[len(events)] })]
	}

	// A power cut must not keep an event while it undoes the application's commit.
	if err := s.copy.syncIfRead(s.readCount, s.file.Sync); err != nil {
		return 0, err
	}
	if err := s.copy.applyEdits(ctx, edits, events); err != nil {
		return 0, err
	}

	s.storeTime += time.Since(startedAt)
	return len(edits), nil
}

// sendSnapshotBatch sends the next part of a snapshot from the copy, and reports whether more follows. Its
// cursor commits with its events, so it continues after a crash.
func (s *scan) sendSnapshotBatch(ctx context.Context) (more bool, err error) {
	began := time.Now()
	var after string
	if err := private.Reader(s.copy.db).QueryRowContext(ctx, `SELECT resend_after FROM capture_tables WHERE id = ?`, s.copy.tableID).Scan(&after); err != nil {
		return false, err
	}
	rows, err := s.copy.listRows(ctx, selectAfterID, after)
	changes := make([]*rowChange, len(rows))
	if err != nil {
		return false, err
	}
	for i := range rows {
		changes[i] = &rowChange{kind: kindSnapshot, id: rows[i].id}
		if changes[i].after, err = s.copy.decodeRow(rows[i]); err != nil {
			return false, err
		}
	}
	events, err := s.buildEvents(ctx, s.schema, changes)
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
			_, err = tx.ExecContext(ctx, `UPDATE capture_tables SET resend_after = ? WHERE id = ? AND resend_after = ?`, cursor, s.copy.tableID, after)
		}
		return err
	})
	if err == nil && !more {
		s.updateStatus(func(status *Status) { status.Gap = "" })
	}
	s.storeTime += time.Since(began)
	return more, err
}
