package intake

import (
	"context"
	"slices"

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
	listed, err := listedAt(ctx, o.db, o.source.Name())
	if i := slices.IndexFunc(listed, func(s record) bool { return s.path == o.source.Name() }); i >= 0 {
		here = listed[i]
	} else if i := slices.IndexFunc(listed, func(s record) bool { return !o.opts.Group.paths[s.path] }); i >= 0 {
		here = listed[i]
	}
	started := here.id != 0 && here.awaitedAt == 0
	if err != nil {
		return here, err
	}
	if started || !readable || len(b.Rows) == 0 {
		return here, nil
	}
	s, err := o.findOrphan(ctx, b)
	if err != nil {
		return s, err
	}
	if s.id != 0 {
		return s, nil
	}
	return here, nil
}

// findRecordByLastRow returns the orphaned record whose last imported row is in the source, or the
// zero record. batch has the source's first rows.
func (o *origin) findOrphan(ctx context.Context, b Batch) (record, error) {
	orphans, err := o.opts.Group.readOrphans(ctx, private.Reader(o.db))
	if err != nil {
		return record{}, err
	}
	file := platform.FileID(o.source.Name())
	rows := map[int64]*Row{} // at the orphans' cursors
	for i := range b.Rows {
		rows[b.Rows[i].Number] = &b.Rows[i]
	}
	for _, sameFile := range []bool{true, false} { // the file's own record wins over those with an equal row
		for _, other := range orphans {
			if sameFile != (file != "" && other.file == file) || other.cursor > b.Last {
				continue
			}
			r := rows[other.cursor]
			if other.cursor > b.Rows[len(b.Rows)-1].Number {
				found, err := o.source.Find(ctx, []int64{other.cursor})
				if err != nil {
					return record{}, err
				}
				r = found[0]
			}
			if r == nil || (other.last.mark.Valid && !other.last.is(r, r.Place())) {
				continue
			}
			now, err := readRecords(ctx, private.Reader(o.db), `id = ?`, other.id)
			if err != nil {
				return record{}, err
			}
			for _, s := range slices.DeleteFunc(now, o.opts.Group.claims) {
				same, err := o.recognises(ctx, s, r, sameFile)
				if err != nil {
					return s, err
				}
				if same {
					return s, nil
				}
			}
		}
	}
	return record{}, nil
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
	// Format 1 did not record which file a row came from.
	var several bool
	err = private.Reader(o.db).QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_imported WHERE scope = ? LIMIT 1 OFFSET 1)
		OR ? > 1 AND EXISTS (SELECT 1 FROM intake_known LIMIT 1 OFFSET 1)`, s.id, s.legacyThrough).Scan(&several)
	return several, err
}

// isCursorRow reports whether row is the last row that was imported. row may be nil.
func (s *record) atCursor(ctx context.Context, q store.Querier, r *Row) (bool, error) {
	if r == nil || r.Number != s.cursor {
		return false, nil
	}

	entries, err := s.entries(ctx, q, s.cursor, s.cursor)
	e, ok := entries[s.cursor]
	if err != nil {
		return ok && e.is(r, r.Place()), err
	}
	if ok {
		return ok && e.is(r, r.Place()), nil
	}
	return s.legacyThrough == s.cursor && slices.Contains(legacyKeys(r), s.legacyKey), nil
}
