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
	indexUnknown indexState = iota // after a start
	indexAhead                     // it has, and a row that moves leaves its old entry too
	indexExact
)

// entriesPerPage is about how many entries with a UUID fit into a page.
const entriesPerPage = 64

const insertEntry = `INSERT OR IGNORE INTO capture_ids (source, id, position) VALUES (?, ?, ?)`

// indexing is the progress of one scan in the index.
type indexing struct {
	scattered int64       // entries that were added out of order
	filled    pages.Bound // in the application's index
	tidied    string      // the last id
}

// note counts the entries that some edits have added out of order.
func (x *indexing) note(edits []edit) {
	var last string
	for _, e := range edits {
		if !e.moves() {
			continue
		}
		if e.now.id < last {
			x.scattered++
		}
		last = e.now.id
	}
}

// keyShape returns a shape that reads each row's key, and then the columns of its position, in the
// order of an index on the key. It returns nil if the table has that order itself.
func keyShape(table string, keys []uniqueKey, key, order uniqueKey, encoding, where string) *shape {
	index := keys[slices.IndexFunc(keys, func(k uniqueKey) bool { return k.within(key.columns) })]
	if index.is(order.columns) {
		return nil
	}
	var conditions []string
	for _, name := range key.columns { // any number of rows can share an id with NULL
		conditions = append(conditions, quote(name)+` IS NOT NULL`)
	}
	if where != "" {
		conditions = append(conditions, where)
	}
	sh := &shape{Layout: capturestate.Layout{Columns: slices.Concat(key.columns, order.columns), Keys: len(key.columns)}, order: pages.Order{Encoding: encoding}}
	sh.orderLike(index)
	sh.writeQueries(table, key, index, `(`+strings.Join(conditions, " AND ")+`)`)
	return sh
}

// fillsIndex reports whether fillIndex is the next step.
func (s *scan) fillsIndex() bool {
	possible := s.shape.byKey != nil && s.indexing.filled.At != pages.End
	pays := s.learning && s.indexing.scattered > s.copy.rows/entriesPerPage
	return possible && pays && s.walk.pending()
}

// fillIndex adds the entries of the next rows in the order of their keys.
func (s *scan) fillIndex(ctx context.Context) error {
	var keys part
	var next pages.Bound
	unread := s.read(ctx, s.shape, func(ctx context.Context, at appfile.Snapshot) (err error) {
		keys = part{}
		tx := transaction{ctx, at, &s.source, s.shape.byKey, &keys}
		next, err = tx.following(s.indexing.filled, s.limits.partRows)
		return err
	})
	if unread != nil || next.At <= s.indexing.filled.At {
		s.indexing.scattered = 0 // the walk continues, and reports the trouble if it affects the rows too
		return ctx.Err()
	}
	s.indexing.filled = next
	s.copy.index = indexAhead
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
			if _, err := tx.ExecContext(ctx, insertEntry, s.copy.source, idOf(r.key()), s.shape.order.Append(nil, order)); err != nil {
				return err
			}
		}
		return nil
	})
}

// tidyIndex deletes the next entries that have no row.
func (s *scan) tidyIndex(ctx context.Context) error {
	c, after := &s.copy, s.indexing.tidied
	if after == "" {
		var entries int64
		if err := private.Reader(c.db).QueryRowContext(ctx, `SELECT count(*) FROM capture_ids WHERE source = ?`, c.source).Scan(&entries); err != nil {
			return err
		}
		if entries == c.rows {
			c.index = indexExact
			return nil
		}
	}
	err := private.Reader(c.db).QueryRowContext(ctx, `SELECT coalesce(max(id), '') FROM (SELECT id FROM capture_ids WHERE source = ? AND id > ? ORDER BY id LIMIT ?)`,
		c.source, after, 2*s.limits.partRows).Scan(&s.indexing.tidied)
	if err != nil {
		return err
	}
	if s.indexing.tidied == "" {
		c.index = indexExact
		return nil
	}
	return c.update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM capture_ids AS i WHERE source = ? AND id > ? AND id <= ?
			AND NOT EXISTS (SELECT 1 FROM capture_rows r WHERE `+rowOfEntry+`)`, c.source, after, s.indexing.tidied)
		return err
	})
}
