package capture

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"slices"

	"outlog/internal/base/pages"
	"outlog/internal/run/appfile"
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

// addSpan records that the batch covers another range of the table's rows. It merges that range
// with the last one if the two are adjacent.
func (b *rowBatch) addSpan(s pages.Span) {
	if last := len(b.spans) - 1; last >= 0 && b.spans[last].through == s.After.Position {
		b.spans[last].through = s.Through.Position
	} else {
		b.spans = append(b.spans, span{s.After.Position, s.Through.Position})
	}
}

// clear empties the batch, and keeps its memory.
func (b *rowBatch) clear() {
	b.reset()
	b.spans = b.spans[:0]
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

// readBatch fills batch with the next rows that may have changed. The batch may end up empty. If
// the walker has page hashes (w.tree), it reads only the rows of changed pages. Otherwise it reads
// every row. A row that moves during a scan may appear in two batches, or in none.
func (w *tableWalker) readBatch(ctx context.Context, reader *tableReader, batch *rowBatch) error {
	batch.clear()

	// If the WAL does not show which pages have changed, a sweep first hashes them all, in steps.
	if w.tree != nil && w.tree.IsSweeping() {
		w.tree.Sweep(reader.file)
		return ctx.Err()
	}

	var updated tableWalker // This working copy replaces w only if the transaction succeeds.
	err := reader.read(ctx, w.schema, func(ctx context.Context, snap appfile.Snapshot) (err error) {
		batch.clear()
		updated = *w
		tx := batchTx{ctx, snap, reader, w.schema, batch}
		if w.tree != nil {
			return updated.readDirtyPages(tx)
		}

		updated.batchStart = w.cursor
		updated.cursor, err = tx.readAfter(w.cursor, reader.limits.batchRows)
		return err
	})
	if err != nil {
		return err
	}

	*w = updated
	return nil
}

// readDirtyPages reads the rows of the next changed pages, which w.tree finds by their hashes. If
// the pages cannot be parsed or are too costly to hash, the walker drops that tree, and reads every
// row from then on.
func (w *tableWalker) readDirtyPages(tx batchTx) error {
	if err := tx.reader.beforePageRead(tx.ctx, tx.snap); err != nil {
		return err
	}

	tree, err := w.tree.ReadDirty(tx, tx.reader.limits.batchRows)
	isInvalid := errors.Is(err, pages.ErrInvalidPage)
	if isInvalid || errors.Is(err, pages.ErrTooCostly) {
		// Start this scan again from the first row.
		tx.batch.clear()
		*w = tableWalker{schema: w.schema, fallbackReason: err.Error()}
		if isInvalid {
			return checkIntegrity(tx.ctx, tx.snap, tx.reader.Table)
		}
		return nil
	}
	if err != nil {
		return err
	}

	w.tree = tree
	if tree.IsTooCostly() {
		// This scan is already complete, so only later scans fall back.
		*w = tableWalker{
			schema:         w.schema,
			fallbackReason: pages.ErrTooCostly.Error(),
			cursor:         pages.Bound{Position: pages.End},
		}
	}
	return nil
}

// forEachBatch calls visit with each remaining batch. The batches share one buffer.
func (w *tableWalker) forEachBatch(ctx context.Context, reader *tableReader, visit func(*rowBatch) error) error {
	batch := new(rowBatch)
	for w.hasWork() {
		if err := w.readBatch(ctx, reader, batch); err != nil {
			return err
		}
		if err := visit(batch); err != nil {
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
	if verdict == "ok" {
		return nil
	}
	if isSQLError(err) {
		return nil // The check cannot run if it needs a collation that only the application has.
	}
	if err != nil {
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

// ReadPage returns the bytes of a page, or nil if the file has no such page.
func (tx batchTx) ReadPage(number uint32) (data []byte, err error) {
	const query = `SELECT data FROM sqlite_dbpage WHERE pgno = ?`
	err = tx.snap.Scan(tx.ctx, query, []any{int64(number)}, func(v []driver.Value) bool {
		data, _ = v[0].([]byte)
		return false
	})
	if isSQLError(err) {
		err = fmt.Errorf("%w: %v", pages.ErrInvalidPage, err)
	}
	return data, err
}

// ReadRows adds the captured rows of a span, a range in the table's order, to the batch. The caller
// has derived that span from the table's pages, so a row that is out of order or outside the span
// means pages.ErrInvalidPage. count and size also include the rows that `where` filters out.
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

// readAfter pages through the table by key: it adds about limit rows after a bound to the batch. It
// returns the bound for the next call, which is at pages.End after the last row. It never stops at
// a key that contains NULL, because SQL cannot select the rows after such a key.
func (tx batchTx) readAfter(after pages.Bound, limit int) (pages.Bound, error) {
	span := pages.Span{After: after, Through: pages.Bound{Position: pages.End}}
	count, size := 0, 0
	err := tx.readSpan(span, func(_ []byte, key []driver.Value, bytes int) bool {
		count++
		size += bytes
		isFull := count >= limit || size >= maxBatchBytes
		if !isFull || slices.Contains(key, nil) {
			return true
		}
		span.Through = tx.schema.order.BoundAt(key)
		return false
	})
	tx.batch.addSpan(span)

	if err != nil {
		return span.Through, err
	}
	if span.Through.Position == after.Position { // Without progress, the caller would loop forever.
		return span.Through, errors.New(
			"a table cannot be read in the order of its key; run PRAGMA integrity_check on the file")
	}
	return span.Through, nil
}

// readSpan adds the captured rows of a span, a range in the table's order, to the batch. It calls
// visit for every row, even one that `where` filters out, until visit returns false. key has the
// values by which the table is sorted, and position encodes them as bytes that sort the same way.
func (tx batchTx) readSpan(span pages.Span, visit func(position []byte, key []driver.Value, bytes int) bool) error {
	schema := tx.schema
	hasFilter := schema.selectUnfiltered != ""
	var key []driver.Value
	var position []byte
	keepReading := true

	for _, clause := range schema.spanClauses(span) {
		var rowsRead int64
		err := tx.snap.Scan(tx.ctx, schema.selectAll+clause.sql, clause.args, func(values []driver.Value) bool {
			key = schema.appendOrderValues(key[:0], values)
			rowsRead++
			position = schema.order.AppendPosition(position[:0], key)

			// A query without an upper bound runs past the end of the span.
			if clause.openEnded && string(position) > string(span.Through.Position) {
				keepReading = false
				return false
			}

			// The last column has the result of `where`, and is NULL for a row that it filters out.
			isCaptured := !hasFilter || values[len(values)-1] != nil
			if isCaptured {
				tx.batch.add(position, values[:len(schema.Columns)], schema.KeyCount)
			}
			keepReading = visit(position, key, sizeOf(values))
			return keepReading
		})

		if hasFilter && isSQLError(err) {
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

// explainWhereFailure names the row for which the user's `where` expression fails. A query has
// returned rowsRead rows, and then failed with cause. The expression is at fault if the next row
// can be read without it. Otherwise explainWhereFailure returns cause.
func (tx batchTx) explainWhereFailure(clause rangeClause, rowsRead int64, cause error) error {
	query := tx.schema.selectUnfiltered + clause.sql + ` LIMIT 1 OFFSET ?`
	args := slices.Concat(clause.args, []any{rowsRead})

	result := cause
	err := tx.snap.Scan(tx.ctx, query, args, func(values []driver.Value) bool {
		id := aggregateID(packAll(values[:tx.schema.KeyCount]))
		result = tx.reader.tableError(
			"has a `where` expression that fails for row "+id+": "+redactedMessage(cause),
			"correct that row, or change `where` and restart")
		return false
	})
	if err != nil {
		return cause
	}
	return result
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
