package intake

import (
	"context"
	"slices"
	"sort"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/store"
)

// findRecord returns the source's record, or the zero record for a new source. A file that has stayed
// listed is recognised by its location, and any other file by its last imported row. The file's name
// alone proves nothing, because every customer's file may be called app.db.
func (o *origin) findRecord(ctx context.Context, b Batch, readable bool) (here record, err error) {
	if o.opts.tenant != "" {
		return o.findTenantRecord(ctx)
	}

	here, err = o.findRecordByLocation(ctx)
	if err != nil {
		return record{}, err
	}
	hasStarted := here.id != 0 && here.awaitedAt == 0
	if hasStarted || !readable || len(b.Rows) == 0 {
		return here, nil
	}

	byLastRow, err := o.findOrphan(ctx, b)
	if err != nil {
		return record{}, err
	}
	if byLastRow.id != 0 {
		return byLastRow, nil
	}
	return here, nil
}

// findRecordByLocation returns the listed record at the source's location, or the zero record. It
// prefers a record with exactly the source's path, and never takes that of another listed file.
func (o *origin) findRecordByLocation(ctx context.Context) (record, error) {
	records, err := listedAt(ctx, o.db, o.source.Name())
	if err != nil {
		return record{}, err
	}

	for _, candidate := range records {
		if candidate.path == o.source.Name() {
			return candidate, nil
		}
	}
	for _, candidate := range records {
		if !o.opts.Group.paths[candidate.path] {
			return candidate, nil
		}
	}
	return record{}, nil
}

// findRecordByLastRow returns the orphaned record whose last imported row is in the source, or the
// zero record. batch has the source's first rows.
func (o *origin) findOrphan(ctx context.Context, b Batch) (record, error) {
	orphans, err := o.opts.Group.readOrphans(ctx, private.Reader(o.db))
	if err != nil {
		return record{}, err
	}

	// The record with the file's own id wins over records that merely have an equal row.
	file := platform.FileID(o.source.Name())
	for _, wantSameFile := range []bool{true, false} {
		for _, other := range orphans {
			sameFile := file != "" && other.file == file
			if sameFile != wantSameFile {
				continue
			}

			match, err := o.matchOrphan(ctx, b, other, sameFile)
			if err != nil {
				return record{}, err
			}
			if match.id != 0 {
				return match, nil
			}
		}
	}
	return record{}, nil
}

// matchOrphan returns the orphan's full record if it belongs to the source, or else the zero record.
func (o *origin) matchOrphan(ctx context.Context, b Batch, other orphan, sameFile bool) (record, error) {
	r, err := o.findRow(ctx, b, other.cursor)
	if err != nil {
		return record{}, err
	}
	mayBeCursorRow := r != nil && (!other.last.mark.Valid || other.last.is(r, r.Place()))
	if !mayBeCursorRow {
		return record{}, nil
	}

	// The orphans are cached, so another intake may have claimed the record meanwhile.
	records, err := readRecords(ctx, private.Reader(o.db), `id = ?`, other.id)
	if err != nil {
		return record{}, err
	}
	for _, candidate := range slices.DeleteFunc(records, o.opts.Group.claims) {
		isMatch, err := o.recognises(ctx, candidate, r, sameFile)
		if err != nil {
			return record{}, err
		}
		if isMatch {
			return candidate, nil
		}
	}
	return record{}, nil
}

// findRow returns the source's row with a number, or nil. It reads the source only if the number is
// beyond batch, which has the source's first rows and must not be empty.
func (o *origin) findRow(ctx context.Context, b Batch, number int64) (*Row, error) {
	if number > b.Last {
		return nil, nil
	}
	if number > b.Rows[len(b.Rows)-1].Number {
		found, err := o.source.Find(ctx, []int64{number})
		if err != nil {
			return nil, err
		}
		return found[0], nil
	}

	i := sort.Search(len(b.Rows), func(i int) bool { return b.Rows[i].Number >= number })
	if b.Rows[i].Number != number {
		return nil, nil
	}
	return &b.Rows[i], nil
}

// isConclusiveMatch reports whether row is the record's last imported row, and the match cannot be a
// coincidence. Two customers' files often begin with equal rows, and confusing them would drop events.
func (o *origin) recognises(ctx context.Context, s record, r *Row, sameFile bool) (bool, error) {
	same, err := s.atCursor(ctx, private.Reader(o.db), r)
	if err != nil {
		return false, err
	}
	if !same {
		return false, nil
	}
	if _, global := canonical(r.KeyText); global || sameFile {
		return true, nil
	}

	// A weaker key suffices only if the row has a time, the old file is gone, and more than one row
	// was imported from that file.
	undated := !r.timed() && r.IDTime.IsZero()
	if s.staysElsewhere(o.db, o.source.Name()) || undated {
		return false, nil
	}

	// Format 1 did not record which file a row came from, so its rows of all files are counted.
	const query = `
		SELECT EXISTS (SELECT 1 FROM intake_imported WHERE scope = ? LIMIT 1 OFFSET 1)
			OR ? > 1 AND EXISTS (SELECT 1 FROM intake_known LIMIT 1 OFFSET 1)`
	var several bool
	err = private.Reader(o.db).QueryRowContext(ctx, query, s.id, s.legacyThrough).Scan(&several)
	return several, err
}

// isCursorRow reports whether row is the last row that was imported. row may be nil.
func (s *record) atCursor(ctx context.Context, q store.Querier, r *Row) (bool, error) {
	if r == nil || r.Number != s.cursor {
		return false, nil
	}

	entries, err := s.entries(ctx, q, s.cursor, s.cursor)
	if err != nil {
		return false, err
	}
	if e, ok := entries[s.cursor]; ok {
		return e.is(r, r.Place()), nil
	}

	// Format 1 had no ledger, and stored only the key of its last row.
	return s.legacyThrough == s.cursor && slices.Contains(legacyKeys(r), s.legacyKey), nil
}
