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
func (imp *importer) recordSourceInfo(ctx context.Context, batch Batch) error {
	if !batch.Layout.equal(imp.record.layout) {
		if err := imp.change(ctx, func(tx *store.Tx, s *sourceRecord) error { return s.changeLayout(ctx, tx, batch.Layout) }); err != nil {
			return err
		}
		imp.audit = passSchedule{isRequested: true}
	}

	if imp.lastRead.resolvedPath != "" && imp.lastRead.resolvedPath != batch.File {
		imp.reportNotice(Reread, fmt.Sprintf(
			"the path now leads to %s; rows that are still written to %s are not read", batch.File, imp.lastRead.resolvedPath))
	}
	if !batch.Modified.Equal(imp.lastRead.modTime) || imp.lastRead.sharedReason != batch.Shared {
		imp.audit.isRequested, imp.remover.isRequested = true, true
	}

	imp.lastRead = sourceInfo{resolvedPath: batch.File, sharedReason: batch.Shared, modTime: batch.Modified}
	imp.update(func(s *Status) {
		s.Last, s.Removes = batch.Last, imp.remover.removes()
		if imp.opts.Remove == nil {
			s.Shared = batch.Shared
		}
	})
	return nil
}

// skipCursorRow takes rows that were read from the cursor on, and returns those after the cursor.
// isCursorValid is false if the last imported row is gone or has changed.
func (imp *importer) skipCursorRow(
	ctx context.Context, rows []Row,
) (newRows []Row, isCursorValid bool, err error) {
	if imp.record.cursor <= 0 {
		return rows, true, nil
	}
	if len(rows) == 0 {
		return nil, false, nil
	}

	isCursorValid, err = imp.record.isCursorRow(ctx, private.Reader(imp.db), &rows[0])
	return rows[1:], isCursorValid, err
}

// rewind moves the cursor to the source's beginning, and tells the operator why. Duplicates with
// numbers up to rereadThrough are expected afterwards, and are not reported.
func (imp *importer) rewind(ctx context.Context, rereadThrough int64) error {
	oldCursor := imp.record.cursor
	err := imp.change(ctx, func(tx *store.Tx, s *sourceRecord) error {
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

	imp.needsRead = true
	imp.rereadThrough = rereadThrough
	imp.audit = passSchedule{isRequested: true}
	imp.reportNotice(Reread, imp.record.rewindReason(oldCursor))
	return nil
}
