package intake

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"slices"
	"strings"
)

// This file is the fast path for a backlog, in which most keys are new. One query checks the keys of
// a whole batch, and the rows with new keys are recorded at the end with multi-row INSERTs. That
// delay is safe, because no other row of the transaction looks up such a key.

// rowsPerInsert is small, because the driver binds arguments in quadratic time.
const bulkRows = 10

// bulkBuffer collects the rows of one transaction whose keys are new.
type bulk struct {
	isNew    map[int64]bool // By rowIdentity.key.
	unstored []imported
}

// imported is what the log records of a row.
type imported struct {
	who     identity
	place   Place
	eventID string
}

// findNewKeys marks the keys that occur only once in rows, and have never been imported.
func (t *importing) findNewKeys(ctx context.Context, rows []Row) error {
	if len(rows) < bulkRows {
		return nil
	}

	t.isNew = make(map[int64]bool, len(rows))
	keys := make([]int64, len(rows))
	for i := range rows {
		keys[i] = t.record.identify(&rows[i], 0).key
		_, twice := t.isNew[keys[i]]
		t.isNew[keys[i]] = !twice
	}

	const query = `
		SELECT value
		FROM json_each(?) j
		WHERE EXISTS (SELECT 1 FROM intake_imported WHERE key = j.value) > 0`
	keysJSON, _ := json.Marshal(keys) // Numbers always encode.
	return t.tx.Scan(ctx, query, []any{string(keysJSON)}, func(values []driver.Value) bool {
		key, _ := values[0].(int64)
		t.isNew[key] = false
		return true
	})
}

// recordRow records that a row is imported. A row with a new key is buffered until flushPendingRows.
func (t *importing) recordRow(ctx context.Context, r imported) error {
	if t.isNew[r.who.key] {
		t.unstored = append(t.unstored, r)
		return nil
	}
	return t.store(ctx, r)
}

// flushPendingRows writes the rows that recordRow has buffered.
func (t *importing) storeBulk(ctx context.Context) error {
	for part := range slices.Chunk(t.unstored, bulkRows) {
		if len(part) == bulkRows {
			if err := t.store(ctx, part...); err != nil {
				return err
			}
			continue
		}

		// The remainder is written row by row, to avoid compiling a statement for each length.
		for _, r := range part {
			if err := t.store(ctx, r); err != nil {
				return err
			}
		}
	}
	return nil
}

// writeRows adds either one row or rowsPerInsert rows to the import history and the ledger.
func (t *importing) store(ctx context.Context, rows ...imported) error {
	return errors.Join(remember(ctx, t.tx, rows...), t.record.enter(ctx, t.tx, rows...))
}

// multiRowInsert builds two variants of a statement, in which the word ROWS is replaced with one
// tuple and with rowsPerInsert tuples. The returned function picks the variant for a row count.
func forRows(statement, tuple string) func(rows int) string {
	one := strings.Replace(statement, "ROWS", tuple, 1)
	many := strings.Replace(statement, "ROWS", tuple+strings.Repeat(", "+tuple, bulkRows-1), 1)
	return func(rows int) string {
		if rows == 1 {
			return one
		}
		return many
	}
}
