package intake

import (
	"cmp"
	"context"
	"database/sql/driver"
	"encoding/json"
	"slices"
	"strings"
)

// This file is the fast path for a backlog, in which most keys are new. One query checks the keys
// of a whole batch, and the rows with new keys are recorded at the end with multi-row INSERTs. That
// delay is safe, because no other row of the transaction looks up such a key.

// rowsPerInsert is small, because the driver binds arguments in quadratic time.
const rowsPerInsert = 10

// bulkBuffer collects the rows of one transaction whose keys are new.
type bulkBuffer struct {
	isNewKey    map[int64]bool // By rowIdentity.key.
	pendingRows []importedRow
}

// importedRow is what the log records of a row.
type importedRow struct {
	identity rowIdentity
	ref      RowRef
	eventID  string
	position int64 // 0 unless this transaction has appended the event
}

// findNewKeys speeds up a large batch by finding, with one query, the rows that cannot be
// duplicates. It sets t.isNewKey for each key (the application's event_id) that occurs only once in
// rows, and has never been imported. In a small batch, each row is looked up separately instead.
func (t *importTx) findNewKeys(ctx context.Context, rows []Row) error {
	if len(rows) < rowsPerInsert {
		return nil
	}

	t.isNewKey = make(map[int64]bool, len(rows))
	keys := make([]int64, len(rows))
	for i := range rows {
		keys[i] = t.record.identify(&rows[i], 0).key // The key does not depend on the content hash.
		_, isRepeated := t.isNewKey[keys[i]]
		t.isNewKey[keys[i]] = !isRepeated
	}

	slices.Sort(keys) // Neighbours in the table share most of their pages.

	// The "> 0" keeps SQLite from turning the EXISTS into a join.
	const query = `
		SELECT value
		FROM json_each(?) j
		WHERE EXISTS (SELECT 1 FROM intake_imported WHERE key = j.value) > 0`
	keysJSON, _ := json.Marshal(keys) // Numbers always encode.
	return t.tx.Scan(ctx, query, []any{string(keysJSON)}, func(values []driver.Value) bool {
		key, _ := values[0].(int64)
		t.isNewKey[key] = false
		return true
	})
}

// recordRow records that a row is imported. A row with a new key is buffered until
// flushPendingRows.
func (t *importTx) recordRow(ctx context.Context, row importedRow) error {
	if t.isNewKey[row.identity.key] {
		t.pendingRows = append(t.pendingRows, row)
		return nil
	}
	return t.writeRows(ctx, row)
}

// flushPendingRows adds the buffered rows to the ledger and the import history, with multi-row
// INSERTs where they help.
func (t *importTx) flushPendingRows(ctx context.Context) error {
	return t.writeRows(ctx, t.pendingRows...)
}

// writeRows adds rows with different keys to the ledger and the import history, each in its own order.
func (t *importTx) writeRows(ctx context.Context, rows ...importedRow) error {
	for rest := rows; len(rest) > 0; {
		count := rowsPerInsert
		if len(rest) < count { // The remainder is written row by row, to avoid compiling a statement for each length.
			count = 1
		}
		if err := t.record.addToLedger(ctx, t.tx, rest[:count]...); err != nil {
			return err
		}
		rest = rest[count:]
	}

	slices.SortFunc(rows, func(a, b importedRow) int { return cmp.Compare(a.identity.key, b.identity.key) })
	for _, row := range rows {
		if err := addToHistory(ctx, t.tx, row); err != nil {
			return err
		}
	}
	return nil
}

// multiRowInsert builds two variants of a statement, in which the word ROWS is replaced with one
// tuple and with rowsPerInsert tuples. The returned function picks the variant for a row count.
func multiRowInsert(statement, tuple string) func(rowCount int) string {
	singleRow := strings.Replace(statement, "ROWS", tuple, 1)
	multiRow := strings.Replace(statement, "ROWS", tuple+strings.Repeat(", "+tuple, rowsPerInsert-1), 1)
	return func(rowCount int) string {
		if rowCount == 1 {
			return singleRow
		}
		return multiRow
	}
}
