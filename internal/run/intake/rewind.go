package intake

import (
	"context"
	"fmt"
	"time"
)

// This file handles a table that was emptied, rebuilt, replaced or configured differently.

// sourceInfo is what a Batch says about the source as a whole.
type sourceInfo struct {
	resolvedPath string
	sharedReason string
	modTime      time.Time
}

// recordSourceInfo reacts to what a read says about the file as a whole: it has another table or
// other columns, a link leads elsewhere, or it was written. It requests an audit, which checks
// the rows behind the cursor, and after a change also a deletion of finished rows.
func (imp *importer) recordSourceInfo(ctx context.Context, batch Batch) error {
	if !batch.Layout.equal(imp.record.current().layout) {
		if err := imp.record.setLayout(ctx, batch.Layout); err != nil {
			return err
		}
		imp.audit.restart()
	}

	if imp.lastRead.resolvedPath != "" && imp.lastRead.resolvedPath != batch.File {
		imp.status.reportNotice(NoticeReread, fmt.Sprintf(
			"the path now leads to %s; rows that are still written to %s are not read",
			batch.File, imp.lastRead.resolvedPath))
	}

	// The modification time cannot rule out a commit, which becomes visible only after its last write.
	// An idle file is not read, and so causes no audits.
	imp.audit.request()
	if !batch.Modified.Equal(imp.lastRead.modTime) || imp.lastRead.sharedReason != batch.Shared {
		imp.remover.requestPass()
	}

	imp.lastRead = sourceInfo{resolvedPath: batch.File, sharedReason: batch.Shared, modTime: batch.Modified}
	imp.status.recordRead(batch, imp.opts)
	return nil
}

// skipCursorRow takes rows that were read from the cursor on, and returns those after the cursor.
// isCursorValid is false if the last imported row is gone or has changed.
func (imp *importer) skipCursorRow(
	ctx context.Context, rows []Row,
) (newRows []Row, isCursorValid bool, err error) {
	if imp.record.cursor() <= 0 {
		return rows, true, nil
	}
	if len(rows) == 0 {
		return nil, false, nil
	}

	isCursorValid, err = imp.record.current().isCursorRow(ctx, imp.reader, &rows[0])
	return rows[1:], isCursorValid, err
}

// rewind moves the cursor to the source's beginning, and tells the operator why. Duplicates with
// numbers up to rereadThrough are expected afterwards, and are not reported.
func (imp *importer) rewind(ctx context.Context, rereadThrough int64) error {
	oldCursor := imp.record.cursor()
	if err := imp.record.rewind(ctx); err != nil {
		return err
	}

	imp.needsRead = true
	imp.rereadThrough = rereadThrough
	imp.audit.restart()
	imp.status.reportNotice(NoticeReread, imp.record.current().rewindReason(oldCursor))
	return nil
}
