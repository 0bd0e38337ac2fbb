package capture

import (
	"bytes"
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"

	"outlog/internal/base/pages"
	"outlog/internal/base/private"
	"outlog/internal/source/capturestate"
	"outlog/outbox"
	"outlog/store"
)

// Log is the event log that capture appends to. *node.Node implements it.
type Log interface {
	Store() *store.DB
	// Append fails if the disk budget is used up, even without events.
	Append(ctx context.Context, tx outbox.Execer, events ...outbox.Event) ([]outbox.Appended, error)
}

// tableCopy is the copy of one table in the log's database. Only the scanning goroutine writes it.
type tableCopy struct {
	log     Log
	db      *store.DB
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

// loadCounts reads the row counts and the baseline from the database.
func (c *tableCopy) loadCounts(ctx context.Context) error {
	return private.Reader(c.db).QueryRowContext(ctx, `SELECT row_count, missing, iif(missing, rows_before, row_count), app_file
		FROM capture_tables, (SELECT count(*) AS missing FROM capture_rows WHERE source = ?1 AND position = x'') WHERE id = ?1`, c.tableID).Scan(&c.rowCount, &c.missingCount, &c.baselineRows, &c.baselineFileID)
}

// decodeRow unpacks a row of the copy.
func (c *tableCopy) decodeRow(r *copiedRow) (rowImage, error) {
	values := unpack(r.data)
	if r.layout < 0 || r.layout >= int64(len(c.layouts)) || len(values) != len(c.layouts[r.layout].Columns) {
		return rowImage{}, errors.New("its copy is damaged; restore a backup, or take the table out of capture, delete its copy with `outlog capture remove TABLE`, and list it again")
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
	// selectSpan has the data only of rows with the layout ?4.
	selectSpan = `SELECT id, position, iif(layout = ?4, data, NULL) FROM capture_rows WHERE source = ?1 AND position > ?2 AND position <= ?3 ORDER BY position`
	// rowMatchesEntry says that r is the row of the entry i in capture_ids.
	rowMatchesEntry = `r.source = i.source AND r.position = i.position AND r.id = i.id`
	joinRows        = ` CROSS JOIN capture_rows r ON ` + rowMatchesEntry
	// selectAfterID has the rows after an id.
	selectAfterID = `SELECT i.id, i.position, layout, data FROM capture_ids i` + joinRows + ` WHERE i.source = ? AND i.id > ? ORDER BY i.id`
)

// scanCopiedRow converts a result row with the columns id, position, layout and data.
func scanCopiedRow(v []driver.Value) *copiedRow {
	position, _ := v[1].([]byte)
	data, _ := v[3].([]byte)
	return &copiedRow{v[0].(string), pages.Position(position), v[2].(int64), data}
}

// listRows stops when it reaches either of these limits.
const (
	maxListRows  = 256
	maxListBytes = 1 << 20
)

// listRows returns one page of a query's rows, starting after the given id.
func (c *tableCopy) listRows(ctx context.Context, query, after string) (found []*copiedRow, err error) {
	size := 0
	err = private.Reader(c.db).Scan(ctx, query, []any{c.tableID, after}, func(v []driver.Value) bool {
		r := scanCopiedRow(v)
		found = append(found, r)
		size += len(r.data)
		return size < maxListBytes && len(found) < maxListRows
	})
	return found, err
}

const selectMissing = `SELECT id, position, layout, data FROM capture_rows WHERE source = ? AND position = x'' AND id > ? ORDER BY id`

// listMissing returns one page of missing rows, starting after the given id.
func (c *tableCopy) listMissing(ctx context.Context, id string) ([]*copiedRow, error) {
	return c.listRows(ctx, selectMissing, id)
}

// sampleKeys returns the keys of the first rows that have the newest layout.
func (c *tableCopy) sampleKeys(ctx context.Context) (keys [][]any, err error) {
	newest := len(c.layouts) - 1
	err = private.Reader(c.db).Scan(ctx, `SELECT data FROM capture_rows WHERE source = ? AND layout = ? LIMIT ?`, []any{c.tableID, int64(newest), int64(maxListRows)}, func(v []driver.Value) bool {
		data, _ := v[0].([]byte)
		if values, n := unpack(data), c.layouts[newest].KeyCount; len(values) >= n {
			keys = append(keys, unpack(packAll(values[:n]))) // the other values must not stay in memory
		}
		return true
	})
	return keys, err
}

// diff compares a part with the same spans of the copy. It returns the part's rows that the
// copy does not have as they are, and the ids and positions of the copy's other rows. It stops
// early if those exceed the part's rows by more than spare, and then reports that it is not whole.
func (c *tableCopy) diff(ctx context.Context, p *rowBatch, layout int64, spare int) (differing []packedRow, left []*copiedRow, whole bool, err error) {
	next, most := 0, p.len()+spare
	for i := 0; i < len(p.spans) && err == nil && len(left) <= most; i++ {
		err = private.Reader(c.db).Scan(ctx, selectSpan, []any{c.tableID, []byte(p.spans[i].after), []byte(p.spans[i].through), layout}, func(v []driver.Value) bool {
			position, _ := v[1].([]byte)
			data, _ := v[2].([]byte)
			for ; next < p.len() && bytes.Compare(p.at(next).position, position) < 0; next++ {
				differing = append(differing, p.at(next))
			}
			if next < p.len() && bytes.Equal(p.at(next).position, position) && bytes.Equal(p.at(next).values, data) {
				next++
			} else {
				left = append(left, &copiedRow{id: v[0].(string), position: pages.Position(position)})
			}
			return len(left) <= most
		})
	}
	for ; next < p.len(); next++ {
		differing = append(differing, p.at(next))
	}
	return differing, left, len(left) <= most, err
}

// These queries select the rows of table ?1 whose ids are in the list ?2. The second is for a log that
// an older version has left, which has an index instead of capture_ids, and may have no positions.
const (
	selectByIDs       = `SELECT i.id, i.position, layout, data FROM json_each(?2) e CROSS JOIN capture_ids i ON i.source = ?1 AND i.id = e.value` + joinRows
	selectByIDsLegacy = `SELECT r.id, NULL, layout, data FROM json_each(?2) e CROSS JOIN capture_rows r INDEXED BY capture_rows_id ON source = ?1 AND r.id = e.value`
)

// loadByID returns the rows with the given ids. query is selectByIDs or selectByIDsLegacy.
func (c *tableCopy) loadByID(ctx context.Context, query string, ids []string) (map[string]*copiedRow, error) {
	found := map[string]*copiedRow{}
	if len(ids) == 0 {
		return found, nil
	}
	return found, private.Reader(c.db).Scan(ctx, query, []any{c.tableID, jsonList(ids)}, func(v []driver.Value) bool {
		r := scanCopiedRow(v)
		found[r.id] = r
		return true
	})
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

// applyEdits writes edits and their events in one transaction.
func (c *tableCopy) applyEdits(ctx context.Context, edits []copyEdit, events []outbox.Event) error {
	rows, missing := c.rowCount, c.missingCount
	count := func(r *copiedRow, n int64) {
		if r != nil {
			rows += n
			if r.position == missingPosition {
				missing += n
			}
		}
	}
	for _, e := range edits {
		count(e.oldRow, -1)
		count(e.newRow, 1)
	}
	err := c.update(ctx, func(tx *store.Tx) error {
		_, err := c.log.Append(ctx, tx, events...)
		exec := func(query string, args ...any) {
			if err == nil {
				_, err = tx.ExecContext(ctx, query, append([]any{c.tableID}, args...)...)
			}
		}
		const old = ` WHERE source = ?1 AND position = ?2 AND id = ?3`
		for _, e := range edits {
			if e.changesPosition() && e.oldRow != nil && c.index != indexPrefilled { // otherwise tidyIndex deletes these entries, in their own order
				exec(`DELETE FROM capture_ids`+old, []byte(e.oldRow.position), e.oldRow.id)
			}
			if e.changesPosition() && e.newRow != nil {
				exec(insertEntry, e.newRow.id, []byte(e.newRow.position))
			}
			switch {
			case e.oldRow == nil:
				exec(`INSERT INTO capture_rows (source, position, id, layout, data) VALUES (?, ?, ?, ?, ?)`, []byte(e.newRow.position), e.newRow.id, e.newRow.layout, e.newRow.data)
			case e.newRow == nil:
				exec(`DELETE FROM capture_rows`+old, []byte(e.oldRow.position), e.oldRow.id)
			case e.newRow.position == missingPosition:
				exec(`UPDATE capture_rows SET position = x''`+old, []byte(e.oldRow.position), e.oldRow.id)
			case !e.changesPosition():
				exec(`UPDATE capture_rows SET layout = ?4, data = ?5`+old, []byte(e.oldRow.position), e.oldRow.id, e.newRow.layout, e.newRow.data)
			default:
				exec(`UPDATE capture_rows SET position = ?4, layout = ?5, data = ?6`+old, []byte(e.oldRow.position), e.oldRow.id, []byte(e.newRow.position), e.newRow.layout, e.newRow.data)
			}
		}
		if rows != c.rowCount || missing != c.missingCount {
			exec(`UPDATE capture_tables SET row_count = ?2, rows_before = ?3 WHERE id = ?1`, rows, c.baselineRows)
		}
		return err
	})
	if err == nil {
		c.rowCount, c.missingCount = rows, missing
	}
	return err
}

// syncIfRead calls sync if the application's file has been read since the last sync.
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
