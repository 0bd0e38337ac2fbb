package intake

import (
	"context"
	"maps"
	"slices"
	"time"
)

// An audit compares the rows up to the cursor with the ledger. It finds the rows that following the
// cursor misses: rows that were inserted with an explicit lower id, replaced or changed. It also
// deletes the ledger entries of rows that the application has deleted.

// minAuditInterval is the shortest pause between two audits.
const minAuditInterval = 2 * time.Second

// auditStep looks for rows that the application has inserted, changed or deleted behind the cursor,
// where the ordinary import does not read. If an audit is due, it compares the next batch of those
// rows with the ledger, imports the new and changed ones, and forgets the deleted ones.
func (imp *importer) auditStep(ctx context.Context) error {
	audit := &imp.audit
	if !audit.startStep() {
		return nil
	}

	startedAt := time.Now()
	batch, err := imp.source.Read(ctx, audit.nextRow)
	if err != nil {
		return err
	}
	sourceChanged := !batch.Layout.equal(imp.record.current().layout) || batch.File != imp.lastRead.resolvedPath
	if sourceChanged {
		imp.needsRead = true // importNewRows must record the change first.
		return nil
	}

	cursor := imp.record.cursor()
	rows, through := rowsUpToCursor(batch, cursor)

	entries, err := imp.record.current().readLedger(ctx, imp.reader, audit.nextRow, through)
	if err != nil {
		return err
	}
	changedRows, missingNumbers := diffWithLedger(rows, entries, cursor)
	audit.addCost(startedAt, len(batch.Rows))

	if err := imp.importChangedRows(ctx, changedRows); err != nil {
		return err
	}
	if imp.record.cursor() != cursor {
		return nil // The cursor was rewound, which has restarted the audit.
	}
	if err := imp.record.current().deleteFromLedger(ctx, imp.db, missingNumbers); err != nil {
		return err
	}
	if len(missingNumbers) > 0 { // Later rows of their aggregates may have stayed only for them.
		imp.remover.requestPass()
	}

	audit.continueAt(through + 1)
	if through < cursor {
		return nil
	}
	return imp.finishAudit(ctx, batch.Last)
}

// rowsUpToCursor returns the batch's rows up to the cursor. through is the last row number that the
// result covers: the cursor, or less if the read hit its size limit. It modifies batch.Rows.
func rowsUpToCursor(batch Batch, cursor int64) (rows []Row, through int64) {
	rows = slices.DeleteFunc(batch.Rows, func(row Row) bool { return row.Number > cursor })
	hasPassedCursor := len(rows) < len(batch.Rows)
	if len(rows) == 0 || hasPassedCursor {
		return rows, cursor
	}

	lastRead := rows[len(rows)-1].Number
	hasUnreadRows := lastRead < batch.Last
	if hasUnreadRows {
		return rows, lastRead
	}
	return rows, cursor
}

// diffWithLedger returns the rows whose ledger entry is missing or outdated, and the numbers of the
// entries whose row is gone. It modifies entries.
func diffWithLedger(
	rows []Row, entries map[int64]ledgerEntry, cursor int64,
) (changedRows []Row, missingNumbers []int64) {
	for _, row := range rows {
		entry, found := entries[row.Number]
		if !found || !entry.isUpToDate(row.Ref()) {
			changedRows = append(changedRows, row)
		}
		delete(entries, row.Number)
	}

	// The entry at the cursor always stays, because importNewRows needs it to notice that its row
	// is gone.
	delete(entries, cursor)
	return changedRows, slices.Collect(maps.Keys(entries))
}

// importChangedRows imports rows that have appeared or changed behind the cursor. If the row at the
// cursor has changed too, the table was probably restored or rebuilt. It then rewinds the cursor
// instead, to read the whole table again in order.
func (imp *importer) importChangedRows(ctx context.Context, rows []Row) error {
	record := imp.record.current()
	if len(rows) == 0 {
		return nil
	}

	if record.cursor > 0 {
		found, err := imp.source.Find(ctx, []int64{record.cursor})
		if err != nil {
			return err
		}
		isUnchanged, err := record.isCursorRow(ctx, imp.reader, found[0])
		if err != nil {
			return err
		}
		if !isUnchanged {
			return imp.rewind(ctx, record.cursor)
		}
	}
	return imp.importRows(ctx, rows, upToCursor)
}

// finishAudit ends a comparison of the table with the ledger, and schedules the next one. It stores
// that the ledger now has every row up to the cursor, unless that is known already. It also deletes
// the entries beyond lastNumber, the table's last row, which a rebuild or a restore leaves behind.
func (imp *importer) finishAudit(ctx context.Context, lastNumber int64) error {
	const query = `SELECT EXISTS (SELECT 1 FROM intake_rows WHERE source = ? AND number > ?)`
	tableEnd := max(lastNumber, imp.record.cursor())
	var hasStaleEntries bool
	err := imp.reader.QueryRowContext(ctx, query, imp.record.current().id, tableEnd).Scan(&hasStaleEntries)
	if err != nil {
		return err
	}

	if hasStaleEntries || imp.record.current().needsBackfill() {
		if err := imp.record.markLedgerComplete(ctx, tableEnd); err != nil {
			return err
		}
	}

	// The next audit waits for both a cooldown, which grows with this audit's cost, and a backoff,
	// which doubles while audits follow each other closely.
	imp.audit.finish(minAuditInterval)
	imp.audit.increaseBackoff(minAuditInterval)
	return nil
}
