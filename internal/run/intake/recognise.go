package intake

import (
	"context"
	"slices"
	"sort"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/platform"
	"outlog/store"
)

// findRecord returns the stored record, with the cursor, that belongs to the source's file. It
// returns the zero record for a new source. A file that has stayed in the settings is recognised by
// its path. A file that was moved or added again is recognised by its last imported row, because
// its name proves nothing: every customer's file may be called app.db.
func (r *resolver) findRecord(ctx context.Context, batch Batch, isReadable bool) (sourceRecord, error) {
	if r.opts.tenant != "" {
		return r.findTenantRecord(ctx)
	}

	byLocation, err := r.findRecordByLocation(ctx)
	if err != nil {
		return sourceRecord{}, err
	}

	// A record with awaitedAt is only a placeholder for a file that has never been read.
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

// findRecordByLocation returns the stored record for the source's path, or the zero record.
func (r *resolver) findRecordByLocation(ctx context.Context) (sourceRecord, error) {
	records, err := readActiveAt(ctx, r.db, r.source.Name())
	if err != nil {
		return sourceRecord{}, err
	}

	for _, candidate := range records {
		if candidate.path == r.source.Name() {
			return candidate, nil
		}
	}

	// The others match by their relative or resolved path, as after a move of the whole folder. Skip
	// those that belong to another file in the settings.
	for _, candidate := range records {
		if !r.opts.Group.listedPaths[candidate.path] {
			return candidate, nil
		}
	}
	return sourceRecord{}, nil
}

// findRecordByLastRow returns the stored record of a moved or renamed file, or the zero record. It
// searches the orphans, which are records whose path has left the settings. An orphan matches if
// this file has its last imported row. batch has the file's first rows.
func (r *resolver) findRecordByLastRow(ctx context.Context, batch Batch) (sourceRecord, error) {
	orphans, err := r.opts.Group.readOrphans(ctx, r.reader)
	if err != nil {
		return sourceRecord{}, err
	}

	// Try the records of the same file on disk first, and then those that may only have an equal row.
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

// matchOrphan checks whether the source's file is the one behind orphan, a stored record whose path
// has left the settings. The file must have the last row that was imported under that record. It
// returns the full record if so, and otherwise the zero record.
func (r *resolver) matchOrphan(
	ctx context.Context, batch Batch, orphan orphanedRecord, isSameFile bool,
) (sourceRecord, error) {
	row, err := r.findRow(ctx, batch, orphan.cursor)
	if err != nil {
		return sourceRecord{}, err
	}

	if row == nil {
		return sourceRecord{}, nil
	}

	// The cached ledger entry rules out most orphans without a query, provided that it has a hash.
	if entry := orphan.cursorEntry; entry.keyHash.Valid && !entry.matches(row, row.Ref()) {
		return sourceRecord{}, nil
	}

	// The orphans are cached, so read the record again; the query returns at most one. Skip it if
	// another file in the settings has taken it meanwhile.
	records, err := readRecords(ctx, r.reader, `id = ?`, orphan.id)
	if err != nil {
		return sourceRecord{}, err
	}
	for _, candidate := range slices.DeleteFunc(records, r.opts.Group.isConfigured) {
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

// findRow returns row rowNumber of the source, or nil if there is none. It reads the source only if
// that row lies beyond batch, which has the source's first rows and must not be empty.
func (r *resolver) findRow(ctx context.Context, batch Batch, rowNumber int64) (*Row, error) {
	if rowNumber > batch.Last {
		return nil, nil
	}
	if rowNumber > batch.Rows[len(batch.Rows)-1].Number {
		found, err := r.source.Find(ctx, []int64{rowNumber})
		if err != nil {
			return nil, err
		}
		return found[0], nil
	}

	i := sort.Search(len(batch.Rows), func(i int) bool { return batch.Rows[i].Number >= rowNumber })
	if batch.Rows[i].Number != rowNumber {
		return nil, nil
	}
	return &batch.Rows[i], nil
}

// isConclusiveMatch reports whether row proves that the source's file belongs to a stored record.
// It must be the record's last imported row, and that must be no coincidence: two customers' files
// often begin with equal rows, and confusing them would drop events.
func (r *resolver) isConclusiveMatch(
	ctx context.Context, record sourceRecord, row *Row, isSameFile bool,
) (bool, error) {
	isCursorRow, err := record.isCursorRow(ctx, r.reader, row)
	if err != nil {
		return false, err
	}
	if !isCursorRow {
		return false, nil
	}

	// A UUID or ULID is proof enough, and so is the same file on disk.
	if _, isGlobal := intakestate.CanonicalKey(row.KeyText); isGlobal || isSameFile {
		return true, nil
	}

	// A weaker key suffices only if the row has a time, the old file is gone, and more than one row
	// was imported from that file.
	isUndated := !row.hasTimedIntegerKey() && row.IDTime.IsZero()
	if record.mayExistElsewhere(r.db, r.source.Name()) || isUndated {
		return false, nil
	}

	return record.hasImportedSeveralRows(ctx, r.reader)
}

// hasImportedSeveralRows reports whether at least two rows were imported from the source.
func (r *sourceRecord) hasImportedSeveralRows(ctx context.Context, q store.Querier) (hasSeveralRows bool, err error) {
	query := `SELECT EXISTS (SELECT 1 FROM intake_imported WHERE scope = ? LIMIT 1 OFFSET 1)`
	if r.legacyThrough > 1 {
		// An early release has read beyond row 1. It recorded the rows of all files together.
		query += ` OR EXISTS (SELECT 1 FROM intake_known LIMIT 1 OFFSET 1)`
	}

	err = q.QueryRowContext(ctx, query, r.id).Scan(&hasSeveralRows)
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

	// Early releases had no ledger, and stored only the number and the key of their last row.
	return r.legacyThrough == r.cursor && slices.Contains(legacyKeys(row), r.legacyKey), nil
}
