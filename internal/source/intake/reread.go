package intake

import (
	"context"
	"errors"
	"fmt"

	"outlog/internal/base/private"
	"outlog/store"
)

// This file handles a table that was emptied, rebuilt, replaced or configured differently.

// recordSourceInfo records a batch's information about the source as a whole, and requests an audit
// and a removal if the source has changed.
func (m *importer) observe(ctx context.Context, b Batch) error {
	if !b.Layout.equal(m.record.layout) {
		if err := m.change(ctx, func(tx *store.Tx, s *record) error { return s.relayout(ctx, tx, b.Layout) }); err != nil {
			return err
		}
		m.audit = pass{wanted: true}
	}

	if m.seen.file != "" && m.seen.file != b.File {
		m.notice(Reread, fmt.Sprintf(
			"the path now leads to %s; rows that are still written to %s are not read", b.File, m.seen.file))
	}
	if !b.Modified.Equal(m.seen.modified) || m.seen.shared != b.Shared {
		m.audit.wanted, m.removal.wanted = true, true
	}

	m.seen = sighting{file: b.File, shared: b.Shared, modified: b.Modified}
	m.update(func(s *Status) {
		s.Last, s.Removes = b.Last, m.removal.removes()
		if m.opts.Remove == nil {
			s.Shared = b.Shared
		}
	})
	return nil
}

// skipCursorRow takes rows that were read from the cursor on, and returns those after the cursor.
// isCursorValid is false if the last imported row is gone or has changed.
func (m *importer) afterCursor(
	ctx context.Context, rows []Row,
) (after []Row, continues bool, err error) {
	if m.record.cursor <= 0 {
		return rows, true, nil
	}
	if len(rows) == 0 {
		return nil, false, nil
	}

	continues, err = m.record.atCursor(ctx, private.Reader(m.db), &rows[0])
	return rows[1:], continues, err
}

// rewind moves the cursor to the source's beginning, and tells the operator why. Duplicates with
// numbers up to rereadThrough are expected afterwards, and are not reported.
func (m *importer) readAgain(ctx context.Context, last int64) error {
	lost := m.record.cursor
	err := m.change(ctx, func(tx *store.Tx, s *record) error {
		// Those numbers may now belong to new rows.
		s.cursor = 0
		s.skipThrough = 0
		s.legacyThrough = 0
		if s.tenant != "" {
			s.tenancy = tenancy{tenant: s.tenant, rereadAt: tx.Now().UnixMilli()}
		}
		return errors.Join(s.save(ctx, tx), s.saveTenancy(ctx, tx))
	})
	if err != nil {
		return err
	}

	m.behind = true
	m.rereadThrough = last
	m.audit = pass{wanted: true}
	m.notice(Reread, m.record.whyReread(lost))
	return nil
}
