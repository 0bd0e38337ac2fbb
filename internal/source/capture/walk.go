package capture

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"slices"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/pages"
	"outlog/internal/base/sqlcode"
	"outlog/internal/source/appfile"
	"outlog/store"
)

// tableWalker reads the rows of a table that may have changed, one batch per transaction. It is
// valid for one schema, and its first scan reads the whole table.
type tableWalker struct {
	schema *tableSchema

	// tree finds the pages that have changed. If it is nil, each scan reads every row, and
	// fallbackReason says why.
	tree           *pages.Tree
	fallbackReason string
	schemaVersion  int64 // The file's schema version at the last scan that used the tree.

	// Without a tree, the next batch starts after cursor, and the last one started after batchStart.
	cursor, batchStart pages.Bound
}

// rowBatch is the result of one read transaction: some spans, and all captured rows in them.
type rowBatch struct {
	rowBuffer
	spans []span
}

// span is the range of positions (after, through].
type span struct{ after, through pages.Position }

// first returns the lowest position in the span.
func (s span) first() pages.Position { return s.after + "\x00" }

// covers reports whether a position lies in one of the batch's spans.
func (b *rowBatch) covers(position pages.Position) bool {
	return slices.ContainsFunc(b.spans, func(s span) bool { return s.after < position && position <= s.through })
}

// addSpan adds a span, and merges it with the last span if the two are adjacent.
func (b *rowBatch) addSpan(s pages.Span) {
	if last := len(b.spans) - 1; last >= 0 && b.spans[last].through == s.After.Position {
		b.spans[last].through = s.Through.Position
	} else {
		b.spans = append(b.spans, span{s.After.Position, s.Through.Position})
	}
}

func newTableWalker(schema *tableSchema) *tableWalker {
	w := &tableWalker{schema: schema, fallbackReason: schema.fallbackReason}
	if w.fallbackReason == "" {
		w.tree = pages.NewTree(schema.rootPage, schema.order)
	}
	return w
}

// startScan prepares the walker to read the rows that the changes may affect.
func (w *tableWalker) startScan(changes pages.Changes) {
	w.cursor = pages.Bound{}
	if w.tree != nil {
		w.tree.MarkDirty(changes)
	}
}

// hasWork reports whether readBatch has work left in this scan.
func (w *tableWalker) hasWork() bool {
	if w.tree != nil {
		return w.tree.HasWork()
	}
	return w.cursor.Position != pages.End
}

// invalidate makes the walker read the positions from first to last again, even if their pages do
// not change. Without a tree, the next scan reads them anyway.
func (w *tableWalker) invalidate(first, last pages.Position) {
	if w.tree != nil {
		w.tree.Invalidate(first, last)
	}
}

// rewind makes the walker read the last batch again. Call it if the batch was not stored in full.
func (w *tableWalker) rewind(batch *rowBatch) {
	w.cursor = w.batchStart
	for _, s := range batch.spans {
		w.invalidate(s.first(), s.through)
	}
}

// readBatch reads the next part, which may be empty. A row that moves during a scan may be in two parts,
// or in none.
func (w *tableWalker) readBatch(ctx context.Context, s *tableReader, into *rowBatch) error {
	into.reset()
	into.spans = into.spans[:0]
	if w.tree != nil && w.tree.IsSweeping() {
		w.tree.Sweep(s.file)
		return ctx.Err()
	}
	var next tableWalker // only a transaction that succeeds changes w
	err := s.read(ctx, w.schema, func(ctx context.Context, at appfile.Snapshot) (err error) {
		into.reset()
		next, into.spans = *w, into.spans[:0]
		tx := batchTx{ctx, at, s, w.schema, into}
		if w.tree == nil {
			next.batchStart = w.cursor
			next.cursor, err = tx.readAfter(w.cursor, s.limits.batchRows)
			return err
		}
		if err := s.beforePageRead(ctx, at); err != nil {
			return err
		}
		next.tree, err = w.tree.ReadDirty(tx, s.limits.batchRows)
		if err == nil && next.tree.IsTooCostly() { // this scan is complete, and the later ones do without pages
			next = tableWalker{schema: w.schema, fallbackReason: pages.ErrTooCostly.Error(), cursor: pages.Bound{Position: pages.End}}
		}
		if unclear := errors.Is(err, pages.ErrInvalidPage); unclear || errors.Is(err, pages.ErrTooCostly) {
			into.reset()
			next = tableWalker{schema: w.schema, fallbackReason: err.Error()}
			into.spans = nil
			err = nil
			if unclear {
				err = checkIntegrity(ctx, at, s.Table)
			}
		}
		return err
	})
	if err == nil {
		*w = next
	}
	return err
}

// forEachBatch calls visit with each part of a whole table.
func (w *tableWalker) forEachBatch(ctx context.Context, s *tableReader, visit func(*rowBatch) error) (err error) {
	for p := new(rowBatch); w.hasWork(); {
		if err = w.readBatch(ctx, s, p); err == nil {
			err = visit(p)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkIntegrity returns an error if SQLite finds the table damaged. A damaged table must not be
// compared, because its unreachable rows would count as deleted.
func checkIntegrity(ctx context.Context, q store.Querier, table string) error {
	var verdict string
	err := q.QueryRowContext(ctx, `SELECT * FROM pragma_quick_check(?)`, table).Scan(&verdict)
	if verdict == "ok" || sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR { // the check needs the application's own collation
		return nil
	} else if err != nil {
		return err
	}
	return fmt.Errorf("table %s is damaged; run PRAGMA integrity_check on the file, and restore a backup of it", table)
}

// batchTx is the read transaction that fills one batch. It implements pages.Transaction.
type batchTx struct {
	ctx    context.Context
	snap   appfile.Snapshot
	reader *tableReader
	schema *tableSchema
	batch  *rowBatch
}

// ReadPage is part of pages.Transaction.
func (tx batchTx) ReadPage(number uint32) (data []byte, err error) {
	err = tx.snap.Scan(tx.ctx, `SELECT data FROM sqlite_dbpage WHERE pgno = ?`, []any{int64(number)}, func(v []driver.Value) bool {
		data, _ = v[0].([]byte)
		return false
	})
	if sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
		err = fmt.Errorf("%w: %v", pages.ErrInvalidPage, err)
	}
	return data, err
}

// ReadRows adds the captured rows of a span to the batch, and checks that their positions ascend.
// count and size also include the rows that Spec.Where filters out.
func (tx batchTx) ReadRows(span pages.Span) (count, size int, err error) {
	previous, inOrder := []byte(span.After.Position), true
	err = tx.readSpan(span, func(position []byte, _ []driver.Value, bytes int) bool {
		inOrder = string(previous) < string(position) && string(position) <= string(span.Through.Position)
		previous = append(previous[:0], position...)
		count++
		size += bytes
		return inOrder
	})
	tx.batch.addSpan(span)

	if err != nil {
		return count, size, err
	}
	if !inOrder {
		return count, size, fmt.Errorf("%w: its rows are not in the order of their keys", pages.ErrInvalidPage)
	}
	return count, size, nil
}

// maxBatchBytes limits the size of a batch of large rows.
const maxBatchBytes = 2 << 20

// readAfter reads about limit rows after a bound, and returns where it has stopped. It never stops
// at a key with NULL, because SQL cannot select the rows after that.
func (tx batchTx) readAfter(after pages.Bound, limit int) (pages.Bound, error) {
	s, size := pages.Span{After: after, Through: pages.Bound{Position: pages.End}}, 0
	err := tx.readSpan(s, func(_ []byte, key []driver.Value, bytes int) bool {
		limit--
		size += bytes
		hasRoom := limit > 0 && size < maxBatchBytes
		if hasRoom || slices.Contains(key, nil) {
			return true
		}
		s.Through = tx.schema.order.BoundAt(key)
		return false
	})
	tx.batch.addSpan(s)
	if err != nil {
		return s.Through, err
	}
	if s.Through.Position == after.Position {
		return s.Through, errors.New("a table cannot be read in the order of its key; run PRAGMA integrity_check on the file")
	}
	return s.Through, nil
}

// readSpan adds the captured rows of a span to the batch. It calls visit for every row, including
// rows that Spec.Where filters out, and stops when visit returns false.
func (tx batchTx) readSpan(span pages.Span, visit func(position []byte, key []driver.Value, bytes int) bool) error {
	schema := tx.schema
	var key []driver.Value
	var position []byte
	keepReading := true

	for _, clause := range schema.spanClauses(span) {
		var rowsRead int64
		err := tx.snap.Scan(tx.ctx, schema.selectAll+clause.sql, clause.args, func(values []driver.Value) bool {
			key = schema.appendOrderValues(key[:0], values)
			rowsRead++
			position = schema.order.AppendPosition(position[:0], key)
			if clause.openEnded && string(position) > string(span.Through.Position) {
				keepReading = false
				return false
			}

			if schema.selectUnfiltered == "" || values[len(values)-1] != nil {
				tx.batch.add(position, values[:len(schema.Columns)], schema.KeyCount)
			}
			keepReading = visit(position, key, sizeOf(values))
			return keepReading
		})

		if schema.selectUnfiltered != "" && sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
			return tx.explainWhereFailure(clause, rowsRead, err)
		}
		if err != nil {
			return err
		}
		if !keepReading {
			return nil
		}
	}
	return nil
}

// explainWhereFailure explains why a query has failed after some number of rows, if the next row can
// be read without Spec.Where.
func (tx batchTx) explainWhereFailure(c rangeClause, passed int64, cause error) error {
	sh, explained := tx.schema, cause
	query := sh.selectUnfiltered + c.sql + ` LIMIT 1 OFFSET ?`
	err := tx.snap.Scan(tx.ctx, query, slices.Concat(c.args, []any{passed}), func(values []driver.Value) bool {
		var one rowBuffer
		one.add(nil, values[:sh.KeyCount], sh.KeyCount)
		explained = tx.reader.tableError("cannot be filtered by where, which fails for row "+aggregateID(one.at(0).key())+": "+redactedMessage(cause), "correct that row, or make where accept its values and restart")
		return false
	})
	if err != nil {
		return cause
	}
	return explained
}

// appendOrderValues appends to key the values of a result row that make up the row's position.
func (s *tableSchema) appendOrderValues(key, values []driver.Value) []driver.Value {
	for _, index := range s.orderIndexes {
		key = append(key, values[index])
	}
	return key
}

// sizeOf returns the total size of the texts and BLOBs in values.
func sizeOf(values []driver.Value) (size int) {
	for _, v := range values {
		switch v := v.(type) {
		case string:
			size += len(v)
		case []byte:
			size += len(v)
		}
	}
	return size
}
