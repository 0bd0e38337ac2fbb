package capture

import (
	"context"
	"database/sql/driver"
	"slices"
	"strings"

	"outlog/internal/base/pages"
	"outlog/internal/base/private"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/store"
)

// The copy is in the table's order, and its index capture_ids is in the order of the ids. With keys
// such as UUIDs, each row that a scan adds or moves therefore rewrites another page of the index.
// Once those pages add up to the whole index, a scan of the whole table fills it ahead of the rows,
// from the application's own index on the key, and later deletes the entries that have no row.
//
// This only saves writes. Each row still gets its entry in its own transaction, if that is missing.

// indexState says whether capture_ids has entries without a row.
type indexState int

const (
	indexUnknown   indexState = iota // after a start
	indexPrefilled                   // it has, and a row that moves leaves its old entry too
	indexExact
)

// entriesPerPage is about how many entries with a UUID fit into a page.
const entriesPerPage = 64

const insertEntry = `INSERT OR IGNORE INTO capture_ids (source, id, position) VALUES (?, ?, ?)`

// indexProgress is the progress of one scan in the index.
type indexProgress struct {
	outOfOrder    int64       // entries that were added out of order
	prefillCursor pages.Bound // in the application's index
	pruneCursor   string      // the last id
}

// countOutOfOrder counts the entries that some edits have added out of order.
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

// keyIndexSchema returns a shape that reads each row's key, and then the columns of its position, in the
// order of an index on the key. It returns nil if the table has that order itself.
func keyIndexSchema(table string, keys []uniqueKey, key, order uniqueKey, encoding, where string) *tableSchema {
	index := keys[slices.IndexFunc(keys, func(k uniqueKey) bool { return k.isSubsetOf(key.columns) })]
	if index.hasExactly(order.columns) {
		return nil
	}
	var conditions []string
	for _, name := range key.columns { // any number of rows can share an id with NULL
		conditions = append(conditions, quoteName(name)+` IS NOT NULL`)
	}
	if where != "" {
		conditions = append(conditions, where)
	}
	sh := &tableSchema{Layout: capturestate.Layout{Columns: slices.Concat(key.columns, order.columns), KeyCount: len(key.columns)}, order: pages.Order{Encoding: encoding}}
	sh.useIndexOrder(index)
	sh.buildQueries(table, key, index, `(`+strings.Join(conditions, " AND ")+`)`)
	return sh
}

// shouldPrefillIndex reports whether fillIndex is the next step.
func (s *scan) shouldPrefillIndex() bool {
	possible := s.schema.keyIndex != nil && s.indexProgress.prefillCursor.Position != pages.End
	pays := s.inFullScan && s.indexProgress.outOfOrder > s.copy.rowCount/entriesPerPage
	return possible && pays && s.walker.hasWork()
}

// prefillIndex adds the entries of the next rows in the order of their keys.
func (s *scan) prefillIndex(ctx context.Context) error {
	var keys rowBatch
	var next pages.Bound
	unread := s.read(ctx, s.schema, func(ctx context.Context, at appfile.Snapshot) (err error) {
		keys = rowBatch{}
		tx := batchTx{ctx, at, &s.tableReader, s.schema.keyIndex, &keys}
		next, err = tx.readAfter(s.indexProgress.prefillCursor, s.limits.batchRows)
		return err
	})
	if unread != nil || next.Position <= s.indexProgress.prefillCursor.Position {
		s.indexProgress.outOfOrder = 0 // the walk continues, and reports the trouble if it affects the rows too
		return ctx.Err()
	}
	s.indexProgress.prefillCursor = next
	s.copy.index = indexPrefilled
	return s.copy.update(ctx, func(tx *store.Tx) error {
		if _, err := s.copy.log.Append(ctx, tx); err != nil { // applies the disk budget
			return err
		}
		for i := range keys.len() {
			r := keys.at(i)
			var order []driver.Value
			for _, v := range unpack(r.values[r.keyLen:]) {
				order = append(order, v)
			}
			if _, err := tx.ExecContext(ctx, insertEntry, s.copy.tableID, aggregateID(r.key()), s.schema.order.AppendPosition(nil, order)); err != nil {
				return err
			}
		}
		return nil
	})
}

// pruneIndex deletes the next entries that have no row.
func (s *scan) pruneIndex(ctx context.Context) error {
	c, after := &s.copy, s.indexProgress.pruneCursor
	if after == "" {
		var entries int64
		if err := private.Reader(c.db).QueryRowContext(ctx, `SELECT count(*) FROM capture_ids WHERE source = ?`, c.tableID).Scan(&entries); err != nil {
			return err
		}
		if entries == c.rowCount {
			c.index = indexExact
			return nil
		}
	}
	err := private.Reader(c.db).QueryRowContext(ctx, `SELECT coalesce(max(id), '') FROM (SELECT id FROM capture_ids WHERE source = ? AND id > ? ORDER BY id LIMIT ?)`,
		c.tableID, after, 2*s.limits.batchRows).Scan(&s.indexProgress.pruneCursor)
	if err != nil {
		return err
	}
	if s.indexProgress.pruneCursor == "" {
		c.index = indexExact
		return nil
	}
	return c.update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM capture_ids AS i WHERE source = ? AND id > ? AND id <= ?
			AND NOT EXISTS (SELECT 1 FROM capture_rows r WHERE `+rowMatchesEntry+`)`, c.tableID, after, s.indexProgress.pruneCursor)
		return err
	})
}
