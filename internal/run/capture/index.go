package capture

import (
	"context"
	"database/sql/driver"
	"slices"
	"strings"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/internal/base/sqlcode"
	"outlog/internal/run/appfile"
	"outlog/store"
)

// This file reduces write amplification in capture_ids, the index that finds the copy's rows by id.
//
// A scan writes rows in the table's order. With random keys such as UUIDs, each added or moved row
// therefore rewrites a different page of the index. Once a full scan has made more such writes than
// the index has pages, it prefills the index: it inserts the entries of all rows in key order, read
// from the application's own index. After the last batch it prunes the entries that have no row.
//
// Correctness does not depend on this. The transaction that stores a row also inserts the row's
// entry, unless the entry exists.

// indexState says whether capture_ids has entries without a row.
type indexState int

const (
	indexUnknown   indexState = iota // The index has not been checked since the start.
	indexPrefilled                   // Some entries have no row, and moved rows leave their old entries.
	indexExact                       // Every entry has a row.
)

// entriesPerPage is about how many entries with a UUID fit into a page.
const entriesPerPage = 64

const insertEntry = `INSERT OR IGNORE INTO capture_ids (source, id, position) VALUES (?, ?, ?)`

// indexProgress tracks one scan's work on capture_ids.
type indexProgress struct {
	outOfOrder    int64       // The number of entries that were not added in id order.
	prefillCursor pages.Bound // The last key that was read from the application's index.
	pruneCursor   string      // The last id that pruneIndex has checked.
}

// countOutOfOrder counts the added or moved rows whose id is lower than the one before. Each is a
// random write to the copy's index by id, and many of them make it cheaper to fill that index in
// bulk.
func (p *indexProgress) countOutOfOrder(edits []copyEdit) {
	var lastID string
	for _, e := range edits {
		if !e.changesPosition() {
			continue
		}
		if e.newRow.id < lastID {
			p.outOfOrder++
		}
		lastID = e.newRow.id
	}
}

// keyIndexSchema returns a schema whose queries read the table through the application's unique
// index on rowKey, or on a part of it. It returns nil if the table is stored in that order anyway.
// prefillIndex uses the schema to fill the copy's index sequentially.
//
// rowKey identifies a row, and SQLite stores the table in the order of storageKey. The queries
// select only the columns of these two keys.
func keyIndexSchema(
	table string, uniqueIndexes []uniqueKey, rowKey, storageKey uniqueKey, encoding, where string,
) *tableSchema {
	// rowKey always includes all columns of some unique index.
	appIndex := uniqueIndexes[slices.IndexFunc(uniqueIndexes, func(k uniqueKey) bool { return k.isSubsetOf(rowKey.columns) })]
	if appIndex.hasExactly(storageKey.columns) {
		return nil
	}

	// Keys with NULL are left out, because any number of rows can share such an id.
	var conditions []string
	for _, name := range rowKey.columns {
		conditions = append(conditions, sqlcode.QuoteName(name)+` IS NOT NULL`)
	}
	if where != "" {
		conditions = append(conditions, where)
	}

	schema := &tableSchema{
		Layout: capturestate.Layout{
			Columns:  slices.Concat(rowKey.columns, storageKey.columns),
			KeyCount: len(rowKey.columns),
		},
		order: pages.Order{Encoding: encoding},
	}
	schema.useIndexOrder(appIndex)
	schema.buildQueries(table, rowKey, appIndex, `(`+strings.Join(conditions, " AND ")+`)`)
	return schema
}

// shouldPrefillIndex reports whether the scan's next step is prefillIndex.
func (s *scan) shouldPrefillIndex() bool {
	hasKeysLeft := s.schema.keyIndex != nil && s.indexProgress.prefillCursor.Position != pages.End
	indexPages := s.copy.rowCount / entriesPerPage
	savesWrites := s.inFullScan && s.indexProgress.outOfOrder > indexPages
	return hasKeysLeft && savesWrites && s.walker.hasWork()
}

// prefillIndex adds the next batch of entries to the copy's index by id, before the scan stores
// their rows. It reads the application's table in key order, so that random keys such as UUIDs are
// inserted sequentially, which writes far fewer pages.
func (s *scan) prefillIndex(ctx context.Context) error {
	var batch rowBatch
	var next pages.Bound
	err := s.read(ctx, s.schema, func(ctx context.Context, snap appfile.Snapshot) (err error) {
		batch = rowBatch{}
		tx := batchTx{ctx, snap, &s.tableReader, s.schema.keyIndex, &batch}
		next, err = tx.readAfter(s.indexProgress.prefillCursor, s.limits.batchRows)
		return err
	})

	// Prefilling is optional, so a failure only suspends it. The scan continues with the rows, and
	// reports the error if it affects them too.
	readFailed := err != nil
	madeNoProgress := next.Position <= s.indexProgress.prefillCursor.Position
	if readFailed || madeNoProgress {
		s.indexProgress.outOfOrder = 0 // This makes shouldPrefillIndex false.
		return ctx.Err()
	}

	s.indexProgress.prefillCursor = next
	s.copy.index = indexPrefilled
	return s.copy.update(ctx, func(tx *store.Tx) error {
		// An append without events checks the disk budget.
		if _, err := s.copy.log.Append(ctx, tx); err != nil {
			return err
		}

		// An entry maps a row's id to its position in the table. The values after the key give the
		// position.
		for i := range batch.len() {
			row := batch.at(i)
			var orderValues []driver.Value
			for _, v := range unpack(row.values[row.keyLen:]) {
				orderValues = append(orderValues, v)
			}

			position := s.schema.order.AppendPosition(nil, orderValues)
			if err := s.copy.exec(ctx, tx, insertEntry, aggregateID(row.key()), position); err != nil {
				return err
			}
		}
		return nil
	})
}

// pruneIndex deletes the entries without a row from capture_ids, the copy's index by id.
// prefillIndex can leave such entries behind. Each call handles one range of ids, and the last sets
// indexExact.
func (s *scan) pruneIndex(ctx context.Context) error {
	reader := s.copy.reader
	afterID := s.indexProgress.pruneCursor

	// Before the first range, try a shortcut. Every row has an entry, so equal counts mean that there
	// is nothing to prune.
	if afterID == "" {
		var entryCount int64
		err := reader.QueryRowContext(ctx, `SELECT count(*) FROM capture_ids WHERE source = ?`,
			s.copy.tableID).Scan(&entryCount)
		if err != nil {
			return err
		}
		if entryCount == s.copy.rowCount {
			s.copy.index = indexExact
			return nil
		}
	}

	// Move the cursor to the end of the next range.
	err := reader.QueryRowContext(ctx, `
		SELECT coalesce(max(id), '')
		FROM (SELECT id FROM capture_ids WHERE source = ? AND id > ? ORDER BY id LIMIT ?)`,
		s.copy.tableID, afterID, 2*s.limits.batchRows).Scan(&s.indexProgress.pruneCursor)
	if err != nil {
		return err
	}
	if s.indexProgress.pruneCursor == "" { // No entry is left to check.
		s.copy.index = indexExact
		return nil
	}

	return s.copy.update(ctx, func(tx *store.Tx) error {
		return s.copy.exec(ctx, tx, `
			DELETE FROM capture_ids AS i
			WHERE source = ? AND id > ? AND id <= ?
				AND NOT EXISTS (SELECT 1 FROM capture_rows r WHERE `+rowMatchesEntry+`)`,
			afterID, s.indexProgress.pruneCursor)
	})
}
