package intake

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"slices"
	"strings"
)

// In a backlog, most keys are new. Then one query serves all rows of a read, and their records are written many
// to a statement. No other row of the transaction has such a key, so none misses a record that is written late.

// bulkRows is how many rows one statement writes. The driver binds arguments in quadratic time, so more are slower.
const bulkRows = 10

// bulk is the part of an import that handles its rows with new keys.
type bulk struct {
	isNew    map[int64]bool // by key
	unstored []imported
}

// imported is what the log records of a row.
type imported struct {
	who     identity
	place   Place
	eventID string
}

// findNewKeys notes the keys that only one of some rows has, and no earlier row.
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
	list, _ := json.Marshal(keys) // numbers always encode
	return t.tx.Scan(ctx, `SELECT value FROM json_each(?) j WHERE EXISTS (SELECT 1 FROM intake_imported WHERE key = j.value) > 0`, []any{string(list)},
		func(v []driver.Value) bool {
			key, _ := v[0].(int64)
			t.isNew[key] = false
			return true
		})
}

// recordRow records a row, at the latest in storeBulk.
func (t *importing) recordRow(ctx context.Context, r imported) error {
	if t.isNew[r.who.key] {
		t.unstored = append(t.unstored, r)
		return nil
	}
	return t.store(ctx, r)
}

// storeBulk writes the records that recordRow has kept back.
func (t *importing) storeBulk(ctx context.Context) error {
	for part := range slices.Chunk(t.unstored, bulkRows) {
		if len(part) == bulkRows {
			if err := t.store(ctx, part...); err != nil {
				return err
			}
			continue
		}
		for _, r := range part { // a statement for each number of rows would have to be compiled
			if err := t.store(ctx, r); err != nil {
				return err
			}
		}
	}
	return nil
}

func (t *importing) store(ctx context.Context, rows ...imported) error {
	return errors.Join(remember(ctx, t.tx, rows...), t.record.enter(ctx, t.tx, rows...))
}

// forRows returns a function that gives a statement for one row or for bulkRows. It replaces ROWS with that many tuples.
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
