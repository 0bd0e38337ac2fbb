package capture

import (
	"bytes"
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/outbox"
	"outlog/store"
)

// Log is the event log that capture appends to. *node.Engine implements it.
type Log interface {
	Store() *store.Engine
	// Append fails if the disk budget is used up, even without events.
	Append(ctx context.Context, tx outbox.Execer, events ...outbox.Event) ([]outbox.Appended, error)
}

// tableCopy is the copy of one table in the log's database. Only the scanning goroutine writes it.
type tableCopy struct {
	log     Log
	db      *store.Engine
	reader  store.ReadPool
	tableID int64
	layouts []capturestate.Layout

	// syncedReadCount is tableReader.readCount at the last sync of the application's file.
	syncedReadCount int64

	recordChanged bool // updateRecord was called since the record was last read.
	index         indexState

	rowCount, missingCount int64 // rowCount includes the missing rows.

	// The baseline is the state after the last scan whose deletions were not held. The deletion
	// guard measures losses against it.
	baselineRows     int64
	baselineFileID   string
	baselineFileSize int64 // It is not stored, and so is 0 after a start.
}

// copiedRow is a row of capture_rows.
type copiedRow struct {
	id       string
	position pages.Position
	layout   int64
	data     []byte
}

// missingPosition marks a missing row: a row of the copy that the table no longer has at its old
// position. It stays in the copy until a lookup by key shows whether it was deleted or has moved.
const missingPosition = pages.Start

func (r *copiedRow) equal(other *copiedRow) bool {
	return r.position == other.position && r.layout == other.layout && bytes.Equal(r.data, other.data)
}

// loadCounts reads the values that detect a mass deletion: how many rows the copy has, how many of
// them are missing from the table, and the baseline. The baseline is the row count and the id of
// the application's file before any row went missing.
func (c *tableCopy) loadCounts(ctx context.Context) error {
	// An empty position marks a missing row.
	return c.reader.QueryRowContext(ctx, `
		SELECT row_count, missing, iif(missing > 0, rows_before, row_count) AS baseline_rows, app_file
		FROM capture_tables,
			(SELECT count(*) AS missing FROM capture_rows WHERE source = ?1 AND position = x'')
		WHERE id = ?1`,
		c.tableID).Scan(&c.rowCount, &c.missingCount, &c.baselineRows, &c.baselineFileID)
}

// decodeRow unpacks a row of the copy, and names its values by the row's layout: the list of
// columns that the table had when the row was stored.
func (c *tableCopy) decodeRow(r *copiedRow) (rowImage, error) {
	values := unpack(r.data)
	hasLayout := r.layout >= 0 && r.layout < int64(len(c.layouts))
	if !hasLayout || len(values) != len(c.layouts[r.layout].Columns) {
		return rowImage{}, errors.New("its copy is damaged; restore a backup, or take the table out of capture, " +
			"delete its copy with `outlog capture remove TABLE`, and list it again")
	}
	return rowImage{c.layouts[r.layout], values}, nil
}

// updateRecord applies SQL assignments to the table's row in capture_tables. args are bound from
// ?2 on.
func (c *tableCopy) updateRecord(ctx context.Context, assignments string, args ...any) error {
	c.recordChanged = true
	return c.update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET `+assignments+` WHERE id = ?1`,
			append([]any{c.tableID}, args...)...)
		return err
	})
}

const (
	// selectSpan selects the copy's rows in a span. The data of a row with another layout than ?4
	// is NULL, so that the row compares as changed.
	selectSpan = `
		SELECT id, position, iif(layout = ?4, data, NULL)
		FROM capture_rows
		WHERE source = ?1 AND position > ?2 AND position <= ?3
		ORDER BY position`

	// rowMatchesEntry is the join condition between capture_rows r and capture_ids i.
	rowMatchesEntry = `r.source = i.source AND r.position = i.position AND r.id = i.id`
	joinRows        = ` CROSS JOIN capture_rows r ON ` + rowMatchesEntry

	selectAfterID = `
		SELECT i.id, i.position, layout, data
		FROM capture_ids i` + joinRows + `
		WHERE i.source = ? AND i.id > ?
		ORDER BY i.id`
)

// scanCopiedRow converts a result row with the columns id, position, layout and data.
func scanCopiedRow(v []driver.Value) *copiedRow {
	position, _ := v[1].([]byte)
	data, _ := v[3].([]byte)
	return &copiedRow{
		id:       v[0].(string),
		position: pages.Position(position),
		layout:   v[2].(int64),
		data:     data,
	}
}

// listRows stops when it reaches either of these limits.
const (
	maxListRows  = 256
	maxListBytes = 1 << 20
)

// listRows returns the copy's next rows after an id, within limits on their number and size. query
// takes the table's id and that id, and selects the columns that scanCopiedRow expects.
func (c *tableCopy) listRows(ctx context.Context, query, after string) (found []*copiedRow, err error) {
	size := 0
	err = c.reader.Scan(ctx, query, []any{c.tableID, after}, func(v []driver.Value) bool {
		r := scanCopiedRow(v)
		found = append(found, r)
		size += len(r.data)
		return size < maxListBytes && len(found) < maxListRows
	})
	return found, err
}

const selectMissing = `
	SELECT id, position, layout, data
	FROM capture_rows
	WHERE source = ? AND position = x'' AND id > ?
	ORDER BY id`

// listMissing returns one page of missing rows, starting after the given id.
func (c *tableCopy) listMissing(ctx context.Context, id string) ([]*copiedRow, error) {
	return c.listRows(ctx, selectMissing, id)
}

// sampleKeys returns the key values of some rows of the copy, with which the caller can test
// whether a key column was renamed. It uses only rows that were stored with the newest layout (list
// of columns).
func (c *tableCopy) sampleKeys(ctx context.Context) (keys [][]any, err error) {
	const query = `SELECT data FROM capture_rows WHERE source = ? AND layout = ? LIMIT ?`
	newestLayout := len(c.layouts) - 1
	args := []any{c.tableID, int64(newestLayout), int64(maxListRows)}

	err = c.reader.Scan(ctx, query, args, func(v []driver.Value) bool {
		data, _ := v[0].([]byte)
		values := unpack(data)
		keyCount := c.layouts[newestLayout].KeyCount
		if len(values) >= keyCount {
			// Repacking copies the key, so that the rest of the row can be garbage collected.
			keys = append(keys, unpack(packAll(values[:keyCount])))
		}
		return true
	})
	return keys, err
}

// diff compares a batch of the table's rows with the same ranges of the copy. It is a merge join,
// because both are sorted by their position in the table.
//
//   - changed has the batch's new and updated rows.
//   - stale has the copy's rows that were updated, moved or deleted, without their values.
//
// layout identifies the table's current columns. A copied row with another layout counts as
// updated.
//
// To limit memory after a mass deletion, diff stops once stale has maxExtra more rows than the
// batch. complete is then false.
func (c *tableCopy) diff(
	ctx context.Context, batch *rowBatch, layout int64, maxExtra int,
) (changed []packedRow, stale []*copiedRow, complete bool, err error) {
	maxStale := batch.len() + maxExtra
	next := 0 // The first row of the batch that has not been handled.

	visitCopiedRow := func(v []driver.Value) bool {
		position, _ := v[1].([]byte)
		data, _ := v[2].([]byte) // selectSpan returns NULL for a row with another layout.

		// The batch's rows before this position have found no identical row in the copy.
		for ; next < batch.len() && bytes.Compare(batch.at(next).position, position) < 0; next++ {
			changed = append(changed, batch.at(next))
		}

		samePosition := next < batch.len() && bytes.Equal(batch.at(next).position, position)
		if samePosition && bytes.Equal(batch.at(next).values, data) {
			next++
		} else {
			stale = append(stale, &copiedRow{id: v[0].(string), position: pages.Position(position)})
		}
		return len(stale) <= maxStale
	}

	for _, span := range batch.spans {
		if len(stale) > maxStale {
			break
		}
		args := []any{c.tableID, []byte(span.after), []byte(span.through), layout}
		if err := c.reader.Scan(ctx, selectSpan, args, visitCopiedRow); err != nil {
			return nil, nil, false, err
		}
	}

	for ; next < batch.len(); next++ {
		changed = append(changed, batch.at(next))
	}
	return changed, stale, len(stale) <= maxStale, nil
}

const (
	// selectByIDs selects the rows of table ?1 whose ids are in the JSON list ?2.
	selectByIDs = `
		SELECT i.id, i.position, layout, data
		FROM json_each(?2) e
		CROSS JOIN capture_ids i ON i.source = ?1 AND i.id = e.value` + joinRows
)

// loadByID returns the rows with the given ids.
func (c *tableCopy) loadByID(ctx context.Context, query string, ids []string) (map[string]*copiedRow, error) {
	found := map[string]*copiedRow{}
	if len(ids) == 0 {
		return found, nil
	}

	err := c.reader.Scan(ctx, query, []any{c.tableID, jsonList(ids)}, func(v []driver.Value) bool {
		r := scanCopiedRow(v)
		found[r.id] = r
		return true
	})
	return found, err
}

func jsonList[T string | capturestate.Layout](items []T) string {
	text, _ := json.Marshal(items) // Encoding these types cannot fail.
	return string(text)
}

// copyEdit is a change to one row of the copy. oldRow is nil for an insert, and newRow is nil for
// a delete. If newRow is at missingPosition, the row is marked as missing and keeps its values.
type copyEdit struct {
	oldRow, newRow *copiedRow
	change         *rowChange // nil if the edit makes no event
}

// changesPosition reports whether the edit adds or deletes a row, or changes its position.
func (e copyEdit) changesPosition() bool {
	return e.oldRow == nil || e.newRow == nil || e.oldRow.position != e.newRow.position
}

// applyEdits changes the copy's rows, and appends the events for these changes, in one transaction.
func (c *tableCopy) applyEdits(ctx context.Context, edits []copyEdit, events []outbox.Event) error {
	rowCount, missingCount := c.countsAfter(edits)

	err := c.update(ctx, func(tx *store.Tx) error {
		if _, err := c.log.Append(ctx, tx, events...); err != nil {
			return err
		}
		for _, edit := range edits {
			if err := c.writeIndexEntry(ctx, tx, edit); err != nil {
				return err
			}
			if err := c.writeRow(ctx, tx, edit); err != nil {
				return err
			}
		}

		// missingCount is not stored here, but a change of it requires the update too: while rows
		// are missing, `rows_before` must hold the deletion guard's baseline.
		if rowCount == c.rowCount && missingCount == c.missingCount {
			return nil
		}
		return c.exec(ctx, tx, `UPDATE capture_tables SET row_count = ?2, rows_before = ?3 WHERE id = ?1`,
			rowCount, c.baselineRows)
	})
	if err != nil {
		return err
	}

	c.rowCount, c.missingCount = rowCount, missingCount
	return nil
}

// countsAfter returns how many rows the copy will have after the edits, and how many of those will
// be marked as missing from the table.
func (c *tableCopy) countsAfter(edits []copyEdit) (rowCount, missingCount int64) {
	rowCount, missingCount = c.rowCount, c.missingCount
	adjust := func(row *copiedRow, delta int64) {
		if row == nil {
			return
		}
		rowCount += delta
		if row.position == missingPosition {
			missingCount += delta
		}
	}

	for _, edit := range edits {
		adjust(edit.oldRow, -1)
		adjust(edit.newRow, 1)
	}
	return rowCount, missingCount
}

const whereOldRow = ` WHERE source = ?1 AND position = ?2 AND id = ?3`

// writeIndexEntry updates capture_ids for a row that is added, moved or deleted. That table is the
// copy's index from a row's id to its position in the application's table.
func (c *tableCopy) writeIndexEntry(ctx context.Context, tx *store.Tx, edit copyEdit) error {
	if !edit.changesPosition() {
		return nil
	}

	// While the index is being rebuilt in bulk, old entries stay. pruneIndex deletes them later in id
	// order, which writes fewer pages.
	if edit.oldRow != nil && c.index != indexPrefilled {
		err := c.exec(ctx, tx, `DELETE FROM capture_ids`+whereOldRow, []byte(edit.oldRow.position), edit.oldRow.id)
		if err != nil {
			return err
		}
	}

	if edit.newRow == nil {
		return nil
	}
	return c.exec(ctx, tx, insertEntry, edit.newRow.id, []byte(edit.newRow.position))
}

// writeRow inserts, deletes or updates one row of the copy. In each statement, exec binds ?1 to the
// table's id. whereOldRow selects the row by its position in the table (?2) and its id (?3).
func (c *tableCopy) writeRow(ctx context.Context, tx *store.Tx, edit copyEdit) error {
	oldRow, newRow := edit.oldRow, edit.newRow
	switch {
	case oldRow == nil:
		return c.exec(ctx, tx, `INSERT INTO capture_rows (source, position, id, layout, data) VALUES (?, ?, ?, ?, ?)`,
			[]byte(newRow.position), newRow.id, newRow.layout, newRow.data)
	case newRow == nil:
		return c.exec(ctx, tx, `DELETE FROM capture_rows`+whereOldRow,
			[]byte(oldRow.position), oldRow.id)
	case newRow.position == missingPosition: // Mark the row as missing, and keep its values.
		return c.exec(ctx, tx, `UPDATE capture_rows SET position = x''`+whereOldRow,
			[]byte(oldRow.position), oldRow.id)
	case !edit.changesPosition():
		return c.exec(ctx, tx, `UPDATE capture_rows SET layout = ?4, data = ?5`+whereOldRow,
			[]byte(oldRow.position), oldRow.id, newRow.layout, newRow.data)
	default:
		return c.exec(ctx, tx, `UPDATE capture_rows SET position = ?4, layout = ?5, data = ?6`+whereOldRow,
			[]byte(oldRow.position), oldRow.id, []byte(newRow.position), newRow.layout, newRow.data)
	}
}

// exec runs a statement with the table's id as its first argument, followed by args.
func (c *tableCopy) exec(ctx context.Context, tx *store.Tx, query string, args ...any) error {
	_, err := tx.ExecContext(ctx, query, append([]any{c.tableID}, args...)...)
	return err
}

// syncIfRead syncs the application's file, unless nothing was read from it since the last sync.
// readCount is the number of read transactions so far.
func (c *tableCopy) syncIfRead(readCount int64, sync func() error) error {
	if readCount == c.syncedReadCount {
		return nil
	}
	if err := sync(); err != nil {
		return err
	}
	c.syncedReadCount = readCount
	return nil
}

// update runs a transaction without an fsync. That is safe, because a power cut undoes the events
// and the copy together, and the next scan finds the same differences again.
func (c *tableCopy) update(ctx context.Context, do func(*store.Tx) error) error {
	if err := c.db.UpdateLazy(ctx, do); err != nil {
		return fmt.Errorf("its changes cannot be stored: %w", err)
	}
	return nil
}
