package intake

import (
	"context"
	"slices"

	"outlog/internal/base/platform"
	"outlog/store"
)

// findRecord returns the record that belongs to the source, or an empty one. A source is
// recognised by its place if it has been listed ever since, else by its last imported row. Its name
// proves nothing: every tenant's file may be called app.db.
func (in *Intake) findRecord(ctx context.Context, b Batch, readable bool) (here record, err error) {
	if in.opts.tenant != "" {
		return in.findTenantRecord(ctx)
	}
	listed, err := listedAt(ctx, in.db, in.source.Name())
	if i := slices.IndexFunc(listed, func(s record) bool { return s.path == in.source.Name() }); i >= 0 {
		here = listed[i]
	} else if i := slices.IndexFunc(listed, func(s record) bool { return !in.opts.Group.paths[s.path] }); i >= 0 {
		here = listed[i]
	}
	started := here.id != 0 && here.awaitedAt == 0
	if err != nil || started || !readable || len(b.Rows) == 0 {
		return here, err
	}
	if s, err := in.findOrphan(ctx, b); err != nil || s.id != 0 {
		return s, err
	}
	return here, nil
}

// findOrphan returns the unclaimed record whose last row the source has, or an empty one. b has its first rows.
func (in *Intake) findOrphan(ctx context.Context, b Batch) (record, error) {
	orphans, err := in.opts.Group.readOrphans(ctx, in.db.Reader())
	if err != nil {
		return record{}, err
	}
	file := platform.FileID(in.source.Name())
	rows := map[int64]*Row{} // at the orphans' cursors
	for i := range b.Rows {
		rows[b.Rows[i].Number] = &b.Rows[i]
	}
	for _, sameFile := range []bool{true, false} { // the file's own record wins over those with an equal row
		for _, o := range orphans {
			if sameFile != (file != "" && o.file == file) || o.cursor > b.Last {
				continue
			}
			r := rows[o.cursor]
			if o.cursor > b.Rows[len(b.Rows)-1].Number {
				found, err := in.source.Find(ctx, []int64{o.cursor})
				if err != nil {
					return record{}, err
				}
				r = found[0]
			}
			if r == nil || (o.last.mark.Valid && !o.last.is(r, r.Place())) {
				continue
			}
			now, err := readRecords(ctx, in.db.Reader(), `id = ?`, o.id)
			if err != nil {
				return record{}, err
			}
			for _, s := range slices.DeleteFunc(now, in.opts.Group.claims) {
				if same, err := in.recognises(ctx, s, r, sameFile); err != nil || same {
					return s, err
				}
			}
		}
	}
	return record{}, nil
}

// recognises reports whether r is a record's last row, and that cannot be chance. Two
// tenants' files often begin with equal rows, and taking one for the other would drop its events.
func (in *Intake) recognises(ctx context.Context, s record, r *Row, sameFile bool) (bool, error) {
	if same, err := s.atCursor(ctx, in.db.Reader(), r); err != nil || !same {
		return false, err
	}
	if _, global := canonical(r.KeyText); global || sameFile {
		return true, nil
	}
	undated := !r.timed() && r.IDTime.IsZero()
	if s.staysElsewhere(in.db, in.source.Name()) || undated {
		return false, nil
	}
	// Format 1 did not record which file a row came from.
	var several bool
	err := in.db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_imported WHERE scope = ? LIMIT 1 OFFSET 1)
		OR ? > 1 AND EXISTS (SELECT 1 FROM intake_known LIMIT 1 OFFSET 1)`, s.id, s.legacyThrough).Scan(&several)
	return several, err
}

// atCursor reports whether r is the last row that was imported.
func (s *record) atCursor(ctx context.Context, q store.Querier, r *Row) (bool, error) {
	if r == nil || r.Number != s.cursor {
		return false, nil
	}
	entries, err := s.entries(ctx, q, s.cursor, s.cursor)
	if e, ok := entries[s.cursor]; ok || err != nil {
		return ok && e.is(r, r.Place()), err
	}
	return s.legacyThrough == s.cursor && slices.Contains(legacyKeys(r), s.legacyKey), nil
}
