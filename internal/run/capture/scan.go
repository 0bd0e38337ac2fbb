package capture

import (
	"context"
	"slices"
	"time"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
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

// step does the next short piece of a scan, and reports whether more follows. The cases are the
// scan's phases, in order: it compares the rows with the copy, cleans up the copy's index, checks
// for a mass deletion, deletes the missing rows, and sends a snapshot if one was requested.
func (s *scan) step(ctx context.Context) (more bool, err error) {
	switch {
	case s.shouldPrefillIndex(): // This only makes storing many rows with random keys cheaper.
		err = s.prefillIndex(ctx)
	case s.walker.hasWork():
		err = s.compareNextBatch(ctx)
	case s.copy.index != indexExact:
		err = s.pruneIndex(ctx)
	case !s.guardChecked:
		s.guardChecked = true
		err = s.runDeletionGuard(ctx)
	case !s.deletionsDone:
		err = s.deleteMissing(ctx)
	case s.record.Resending:
		return s.sendSnapshotBatch(ctx)
	default:
		return false, nil
	}
	return true, err
}

// compareNextBatch reads the next batch of rows, and stores its differences from the copy. If they
// are not all stored, the batch will be read again.
func (s *scan) compareNextBatch(ctx context.Context) error {
	if err := s.walker.readBatch(ctx, &s.tableReader, &s.batch); err != nil {
		return err
	}
	if len(s.batch.spans) == 0 { // The read has found no range of rows that may have changed.
		return nil
	}

	complete, err := s.compareBatch(ctx, &s.batch)
	if !complete {
		s.walker.rewind(&s.batch)
	}
	return err
}

// compareBatch compares a batch of the table's rows with the copy, and stores the differences and
// their events in one transaction. If complete is false, there were too many for one transaction,
// and the caller must read the batch again.
func (s *scan) compareBatch(ctx context.Context, batch *rowBatch) (complete bool, err error) {
	changed, stale, complete, err := s.copy.diff(ctx, batch, s.plan.current, s.limits.batchRows)
	if err != nil {
		return false, err
	}
	if len(changed) == 0 && len(stale) == 0 {
		return complete, nil
	}

	startedAt := time.Now()
	edits, skipped, err := s.buildEdits(ctx, changed, stale)
	if err != nil {
		return false, err
	}
	stored, err := s.commitEdits(ctx, edits, startedAt)
	if err != nil {
		return false, err
	}
	s.indexProgress.countOutOfOrder(edits[:stored])
	s.invalidateOldPages(batch, edits[:stored])

	// Rows whose aggregate id belongs to another row were skipped. The next scan tries them again.
	complete = complete && stored == len(edits)
	if complete && skipped > 0 {
		s.skipped.count += skipped
		s.skipped.spans = append(s.skipped.spans, batch.spans...)
	}
	return complete, nil
}

// invalidateOldPages makes the scan read the old page of each row that has moved into the batch.
// Otherwise a restore could move the row back unnoticed: the old page would have its known hash
// again, so scans would skip it, and the copy would keep the row's new position.
func (s *scan) invalidateOldPages(batch *rowBatch, edits []copyEdit) {
	for _, edit := range edits {
		old := edit.oldRow
		movedIn := old != nil && old.position != missingPosition && !batch.covers(old.position)
		if movedIn {
			s.walker.invalidate(old.position, old.position)
		}
	}
}

// buildEdits returns the writes that bring the copy up to date. changed has the table's rows that
// differ from the copy, and stale the copy's rows that differ from the table. It pairs them by
// aggregate id. It skips and counts the rows whose id belongs to another row, as with 1 and '1'.
func (s *scan) buildEdits(
	ctx context.Context, changed []packedRow, stale []*copiedRow,
) (edits []copyEdit, skipped int64, err error) {
	ids := make([]string, len(changed))
	for i, row := range changed {
		ids[i] = aggregateID(row.key())
	}
	copied, err := s.copy.loadByID(ctx, selectByIDs, ids)
	if err != nil {
		return nil, 0, err
	}
	collides, err := s.findIDCollisions(ctx, changed, ids, copied)
	if err != nil {
		return nil, 0, err
	}

	seen := map[string]bool{}
	for i, id := range ids {
		if collides[i] {
			skipped++
			s.skipped.exampleID = id
			continue
		}

		edit, err := s.editForRow(id, copied[id], changed[i])
		if err != nil {
			return nil, 0, err
		}
		seen[id] = true
		copied[id] = edit.newRow // A later row of the batch may have the same id.
		if edit.oldRow == nil || !edit.oldRow.equal(edit.newRow) {
			edits = append(edits, edit)
		}
	}

	// The other stale rows are only marked as missing, because they may have moved.
	for _, oldRow := range stale {
		if !seen[oldRow.id] {
			missingRow := &copiedRow{id: oldRow.id, position: missingPosition}
			edits = append(edits, copyEdit{oldRow: oldRow, newRow: missingRow})
		}
	}
	return edits, skipped, nil
}

// findIDCollisions finds the rows that must be skipped because another row of the table has the
// same aggregate id. That happens with keys such as 1 and '1', and with several keys that are NULL.
// ids has the id of each row, copied has the copy's rows by id, and the result is by index in rows.
//
// The first key that produced an id keeps it. The id's owner is the table's row with that key.
func (s *scan) findIDCollisions(
	ctx context.Context, rows []packedRow, ids []string, copied map[string]*copiedRow,
) (map[int]bool, error) {
	// Collect the rows that may not own their id, each with the key of the presumed owner.
	var doubtfulRows []int
	var ownerKeys [][]byte
	firstKeyByID := map[string][]byte{}
	for i, id := range ids {
		key := rows[i].key()
		if copied[id] != nil {
			image, err := s.copy.decodeRow(copied[id])
			if err != nil {
				return nil, err
			}
			firstKeyByID[id] = image.packedKey()
		} else if firstKeyByID[id] == nil {
			firstKeyByID[id] = key
		}

		hasOtherKey := !slices.Equal(firstKeyByID[id], key)
		hasNullKey := slices.Contains(unpack(key), nil)
		if hasOtherKey || hasNullKey {
			doubtfulRows = append(doubtfulRows, i)
			ownerKeys = append(ownerKeys, firstKeyByID[id])
		}
	}

	owners, err := s.findByKeys(ctx, s.schema, ownerKeys)
	if err != nil {
		return nil, err
	}

	// A row collides if the owner is still in the table, and is another row. Rows are told apart by
	// their position in the table, and also by their values where NULLs can make positions equal.
	collides := map[int]bool{}
	for i, rowIndex := range doubtfulRows {
		row, owner := rows[rowIndex], owners[i]
		ownerExists := slices.Equal(owner.key(), ownerKeys[i])
		isOwner := slices.Equal(owner.position, row.position)
		if s.schema.hasNullableOrder {
			isOwner = isOwner && slices.Equal(owner.values, row.values)
		}
		collides[rowIndex] = ownerExists && !isOwner
	}
	return collides, nil
}

// editForRow returns the edit that brings the copy up to date with a row of the table, including
// the content of its event, if any. oldRow is nil if the copy does not have the row.
func (s *scan) editForRow(id string, oldRow *copiedRow, row packedRow) (edit copyEdit, err error) {
	edit = copyEdit{
		oldRow: oldRow,
		newRow: &copiedRow{
			id:       id,
			position: pages.Position(row.position),
			layout:   s.plan.current,
			data:     row.values,
		},
	}

	change := &rowChange{id: id}
	if oldRow != nil {
		if change.before, err = s.copy.decodeRow(oldRow); err != nil {
			return edit, err
		}
	}
	change.after = s.schema.decodeRow(row)

	var makesEvent bool
	if oldRow == nil {
		change.kind = kindForNewRow(s.record) // The first scan may skip existing rows.
		makesEvent = change.kind != Skip
	} else {
		change.kind = kindUpdated
		change.changedColumns = s.plan.mappings[oldRow.layout].changedColumns(change.before, change.after)
		makesEvent = change.changedColumns != nil
	}
	if makesEvent {
		edit.change = change
	}
	return edit, nil
}

// deleteMissing makes the deletion events for the next batch of missing rows, and deletes them from
// the copy. A missing row is one that the scan has not found at its old place in the table. It may
// only have moved, so it is first looked up by its key.
func (s *scan) deleteMissing(ctx context.Context) error {
	if s.copy.missingCount == 0 {
		s.deletionsDone = true
		return nil
	}

	startedAt := time.Now()
	missing, err := s.copy.listMissing(ctx, s.deleteCursor)
	if err != nil {
		return err
	}
	if len(missing) == 0 {
		s.deletionsDone = true
		return nil
	}

	images := make([]rowImage, len(missing))
	keys := make([][]byte, len(missing))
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
		// A row that still exists has moved to a page that changed during this scan, so the next
		// scan will read it.
		stillExists := found[i].values != nil && aggregateID(found[i].key()) == old.id
		if stillExists {
			continue
		}

		e := copyEdit{oldRow: old}
		if s.Deletions != Ignore {
			e.change = &rowChange{kind: kindDeleted, id: old.id, before: images[i]}
		}
		edits = append(edits, e)
	}

	stored, err := s.commitEdits(ctx, edits, startedAt)
	if err != nil {
		return err
	}

	// The next step continues after this batch, or after the last edit that was stored.
	s.deleteCursor = missing[len(missing)-1].id
	if stored < len(edits) {
		s.deleteCursor = edits[stored-1].oldRow.id
	}
	return nil
}

// commitEdits writes changes to the copy together with their events, and returns how many edits it
// has stored. If the user's lookup queries are slow, it stores only the first edits. It adds the
// time since startedAt to storeTime, which does not count against the CPU budget.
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
		firstWithoutEvent := changes[len(events)]
		edits = edits[:slices.IndexFunc(edits, func(e copyEdit) bool { return e.change == firstWithoutEvent })]
	}

	// Only events wait for the replica, so a first scan that skips its rows does not delay the application's start.
	if len(events) == 0 && s.copy.db.Gate.Replica != nil {
		err = s.file.Sync()
	} else {
		err = s.copy.syncIfRead(s.readCount, func() error { return s.secureRows(ctx) })
	}
	if err != nil {
		return 0, err
	}
	if err := s.copy.applyEdits(ctx, edits, events); err != nil {
		return 0, err
	}

	s.storeTime += time.Since(startedAt)
	return len(edits), nil
}

// secureRows returns once the rows that were read are safe. Neither a power cut nor the loss of the machine may
// keep an event while it undoes the application's commit.
func (s *scan) secureRows(ctx context.Context) error {
	if err := s.file.Sync(); err != nil {
		return err
	}
	return s.copy.db.Gate.AwaitRows(ctx, s.file.Name())
}

// sendSnapshotBatch carries out `outlog capture resend`. It appends a snapshot event for each of the
// copy's next rows, and reports whether more may follow. Its cursor, the last id sent, commits
// together with the events, so a snapshot resumes after a crash.
func (s *scan) sendSnapshotBatch(ctx context.Context) (more bool, err error) {
	startedAt := time.Now()

	var cursor string
	err = s.copy.reader.QueryRowContext(ctx,
		`SELECT resend_after FROM capture_tables WHERE id = ?`, s.copy.tableID).Scan(&cursor)
	if err != nil {
		return false, err
	}
	rows, err := s.copy.listRows(ctx, selectAfterID, cursor)
	if err != nil {
		return false, err
	}

	changes := make([]*rowChange, len(rows))
	for i, row := range rows {
		changes[i] = &rowChange{kind: kindSnapshot, id: row.id}
		if changes[i].after, err = s.copy.decodeRow(row); err != nil {
			return false, err
		}
	}
	events, err := s.buildEvents(ctx, s.schema, changes)
	if err != nil {
		return false, err
	}

	more = len(events) > 0
	var nextCursor any // NULL ends the snapshot.
	if more {
		nextCursor = rows[len(events)-1].id
	}
	err = s.copy.update(ctx, func(tx *store.Tx) error {
		if _, err := s.copy.log.Append(ctx, tx, events...); err != nil {
			return err
		}

		// This is a compare-and-set, because an operator may have restarted the snapshot.
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET resend_after = ? WHERE id = ? AND resend_after = ?`,
			nextCursor, s.copy.tableID, cursor)
		return err
	})
	s.storeTime += time.Since(startedAt)
	if err != nil {
		return more, err
	}

	if !more { // Every row has been sent, so drop the warning that some changes are unknown.
		s.updateStatus(func(status *Status) { status.Gap = "" })
	}
	return more, nil
}
