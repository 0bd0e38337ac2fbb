package intake

import (
	"context"
	"slices"
	"sort"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/store"
)

// findRecord returns the source's record, or the zero record for a new source. A file that has
// stayed listed is recognised by its location, and any other file by its last imported row. The
// file's name alone proves nothing, because every customer's file may be called app.db.
func (r *resolver) findRecord(ctx context.Context, batch Batch, isReadable bool) (byLocation sourceRecord, err error) {
	if r.opts.tenant != "" {
		return r.findTenantRecord(ctx)
	}

	byLocation, err = r.findRecordByLocation(ctx)
	if err != nil {
		return sourceRecord{}, err
	}
	hasStarted := byLocation.id != 0 && byLocation.awaitedAt == 0
	if hasStarted || !isReadable || len(batch.Rows) == 0 {
		return byLocation, nil
	}

	byLastRow, err := r.findRecordByLastRow(ctx, batch)
	if err != nil {
		return sourceRecord{}, err
	}
	if byLastRow.id != 0 {
		return byLastRow, nil
	}
	return byLocation, nil
}

// findRecordByLocation returns the listed record at the source's location, or the zero record. It
// prefers a record with exactly the source's path, and never takes that of another listed file.
func (r *resolver) findRecordByLocation(ctx context.Context) (sourceRecord, error) {
	records, err := readListedAt(ctx, r.db, r.source.Name())
	if err != nil {
		return sourceRecord{}, err
	}

	for _, candidate := range records {
		if candidate.path == r.source.Name() {
			return candidate, nil
		}
	}
	for _, candidate := range records {
		if !r.opts.Group.listedPaths[candidate.path] {
			return candidate, nil
		}
	}
	return sourceRecord{}, nil
}

// findRecordByLastRow returns the orphaned record whose last imported row is in the source, or the
// zero record. batch has the source's first rows.
func (r *resolver) findRecordByLastRow(ctx context.Context, batch Batch) (sourceRecord, error) {
	orphans, err := r.opts.Group.readOrphans(ctx, private.Reader(r.db))
	if err != nil {
		return sourceRecord{}, err
	}

	// The record with the file's own id wins over records that merely have an equal row.
	fileID := platform.FileID(r.source.Name())
	for _, wantSameFile := range []bool{true, false} {
		for _, orphan := range orphans {
			isSameFile := fileID != "" && orphan.fileID == fileID
			if isSameFile != wantSameFile {
				continue
			}

			match, err := r.matchOrphan(ctx, batch, orphan, isSameFile)
			if err != nil {
				return sourceRecord{}, err
			}
			if match.id != 0 {
				return match, nil
			}
		}
	}
	return sourceRecord{}, nil
}

// matchOrphan returns the orphan's full record if it belongs to the source, or else the zero
// record.
func (r *resolver) matchOrphan(
	ctx context.Context, batch Batch, orphan orphanedRecord, isSameFile bool,
) (sourceRecord, error) {
	row, err := r.findRow(ctx, batch, orphan.cursor)
	if err != nil {
		return sourceRecord{}, err
	}
	mayBeCursorRow := row != nil && (!orphan.cursorEntry.keyHash.Valid || orphan.cursorEntry.matches(row, row.Ref()))
	if !mayBeCursorRow {
		return sourceRecord{}, nil
	}

	// The orphans are cached, so another intake may have claimed the record meanwhile.
	records, err := readRecords(ctx, private.Reader(r.db), `id = ?`, orphan.id)
	if err != nil {
		return sourceRecord{}, err
	}
	for _, candidate := range slices.DeleteFunc(records, r.opts.Group.claims) {
		isMatch, err := r.isConclusiveMatch(ctx, candidate, row, isSameFile)
		if err != nil {
			return sourceRecord{}, err
		}
		if isMatch {
			return candidate, nil
		}
	}
	return sourceRecord{}, nil
}

// findRow returns the source's row with a number, or nil. It reads the source only if the number is
// beyond batch, which has the source's first rows and must not be empty.
func (r *resolver) findRow(ctx context.Context, batch Batch, number int64) (*Row, error) {
	if number > batch.Last {
		return nil, nil
	}
	if number > batch.Rows[len(batch.Rows)-1].Number {
		found, err := r.source.Find(ctx, []int64{number})
		if err != nil {
			return nil, err
		}
		return found[0], nil
	}

	i := sort.Search(len(batch.Rows), func(i int) bool { return batch.Rows[i].Number >= number })
	if batch.Rows[i].Number != number {
		return nil, nil
	}
	return &batch.Rows[i], nil
}

// isConclusiveMatch reports whether row is the record's last imported row, and the match cannot be
// a coincidence. Two customers' files often begin with equal rows, and confusing them would drop
// events.
func (r *resolver) isConclusiveMatch(
	ctx context.Context, record sourceRecord, row *Row, isSameFile bool,
) (bool, error) {
	isCursorRow, err := record.isCursorRow(ctx, private.Reader(r.db), row)
	if err != nil {
		return false, err
	}
	if !isCursorRow {
		return false, nil
	}
	if _, isGlobal := canonicalKey(row.KeyText); isGlobal || isSameFile {
		return true, nil
	}

	// A weaker key suffices only if the row has a time, the old file is gone, and more than one row
	// was imported from that file.
	isUndated := !row.hasTimedIntegerKey() && row.IDTime.IsZero()
	if record.mayExistElsewhere(r.db, r.source.Name()) || isUndated {
		return false, nil
	}

	// Format 1 did not record which file a row came from, so its rows of all files are counted.
	const query = `
		SELECT EXISTS (SELECT 1 FROM intake_imported WHERE scope = ? LIMIT 1 OFFSET 1)
			OR ? > 1 AND EXISTS (SELECT 1 FROM intake_known LIMIT 1 OFFSET 1)`
	var hasSeveralRows bool
	err = private.Reader(r.db).QueryRowContext(ctx, query, record.id, record.legacyThrough).Scan(&hasSeveralRows)
	return hasSeveralRows, err
}

// isCursorRow reports whether row is the last row that was imported. row may be nil.
func (r *sourceRecord) isCursorRow(ctx context.Context, q store.Querier, row *Row) (bool, error) {
	if row == nil || row.Number != r.cursor {
		return false, nil
	}

	entries, err := r.readLedger(ctx, q, r.cursor, r.cursor)
	if err != nil {
		return false, err
	}
	if entry, ok := entries[r.cursor]; ok {
		return entry.matches(row, row.Ref()), nil
	}

	// Format 1 had no ledger, and stored only the key of its last row.
	return r.legacyThrough == r.cursor && slices.Contains(legacyKeys(row), r.legacyKey), nil
}
