package intake

import (
	"context"
	"database/sql"
	"fmt"

	"outlog/internal/engine/delivery"
	"outlog/outbox"
	"outlog/store"
)

// The ledger, table intake_rows, has an entry for each imported row that is still in its
// source. It shows whether the row with a number is still the one that was imported, and which
// rows belong to finished events.

// ledgerEntry is what the ledger knows about a row.
type ledgerEntry struct {
	number int64

	// A hash is NULL if the settings have since named other columns for its inputs.
	keyHash, contentHash sql.Null[int64]

	eventID string // "" if the row was skipped
	isHeld  bool
}

// matches reports whether row, whose hashes are in ref, is still the row that this ledger entry was
// made for. A held row may have other content, because that is how the application corrects it.
func (e ledgerEntry) matches(row *Row, ref RowRef) bool {
	if e.number != ref.Number {
		return false
	}

	// A hash is NULL after the settings have named other columns, and then matches any row. An entry
	// of an earlier release may have the key hash in its older form.
	keyMatches := !e.keyHash.Valid || e.keyHash.V == ref.keyHash || e.keyHash.V == row.format3KeyHash()
	contentMatches := !e.contentHash.Valid || e.contentHash.V == ref.contentHash || e.isHeld
	return keyMatches && contentMatches
}

// isUpToDate reports whether the entry needs no update for this row.
func (e ledgerEntry) isUpToDate(ref RowRef) bool {
	storedRef := RowRef{Number: e.number, keyHash: e.keyHash.V, contentHash: e.contentHash.V}
	return e.keyHash.Valid && e.contentHash.Valid && ref == storedRef
}

// readLedger returns the ledger's entries with numbers in a closed range, by number.
func (r *sourceRecord) readLedger(
	ctx context.Context, q store.Querier, from, through int64,
) (map[int64]ledgerEntry, error) {
	const query = `
		SELECT number, mark AS key_hash, content AS content_hash, event_id,
			EXISTS (SELECT 1 FROM intake_held h WHERE h.event_id = r.event_id AND state <> 'discarded')
		FROM intake_rows r
		WHERE source = ? AND number BETWEEN ? AND ?`

	entries, err := store.All(ctx, q, func(rows *sql.Rows, entry *ledgerEntry) error {
		return rows.Scan(&entry.number, &entry.keyHash, &entry.contentHash, &entry.eventID, &entry.isHeld)
	}, query, r.id, from, through)
	if err != nil {
		return nil, fmt.Errorf("read which rows were imported: %w", err)
	}

	byNumber := make(map[int64]ledgerEntry, len(entries))
	for _, entry := range entries {
		byNumber[entry.number] = entry
	}
	return byNumber, nil
}

// upsertLedger takes the source's id, and tuples of number, key hash, content hash, event id and position.
//
// It looks up each position that is given as 0. That is NULL for a held, skipped or delayed row, and 0 for a row
// that has come back after its event was pruned. An existing entry keeps the position of its pruned
// event.
//
// SQLite needs the WHERE clause to parse an ON CONFLICT that follows a SELECT.
var upsertLedger = multiRowInsert(`
	INSERT OR FAIL INTO intake_rows (source, number, mark, content, event_id, position)
	SELECT ?, column1, column2, column3, column4, coalesce(nullif(column5, 0),
		(SELECT position FROM outbox WHERE event_id = column4),
		iif(column4 = '' OR EXISTS (SELECT 1 FROM intake_held WHERE event_id = column4)
			OR EXISTS (SELECT 1 FROM outlog_timers WHERE event_id = column4), NULL, 0))
	FROM (VALUES ROWS)
	WHERE true
	ON CONFLICT DO UPDATE SET
		mark = excluded.mark,
		content = excluded.content,
		event_id = excluded.event_id,
		position = iif(
			excluded.position > 0 OR event_id <> excluded.event_id
				OR EXISTS (SELECT 1 FROM outlog_timers t WHERE t.event_id = excluded.event_id),
			excluded.position, position)`,
	`(?, ?, ?, ?, ?)`)

// addToLedger inserts or updates the ledger's entry for each row, which links the row to its event.
// It takes either one row or exactly rowsPerInsert rows.
func (r *sourceRecord) addToLedger(ctx context.Context, tx *store.Tx, rows ...importedRow) error {
	args := append(make([]any, 0, 1+5*len(rows)), r.id)
	for _, row := range rows {
		args = append(args, row.ref.Number, row.ref.keyHash, row.ref.contentHash, row.eventID, row.position)
	}
	_, err := tx.ExecContext(ctx, upsertLedger(len(rows)), args...)
	return err
}

// deleteFromLedger removes the entries of rows that have left the source.
func (r *sourceRecord) deleteFromLedger(ctx context.Context, db *store.Engine, numbers []int64) error {
	if len(numbers) == 0 {
		return nil
	}

	return db.UpdateRoutine(ctx, func(tx *store.Tx) error {
		for _, number := range numbers {
			_, err := tx.ExecContext(ctx, `DELETE FROM intake_rows WHERE source = ? AND number = ?`, r.id, number)
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// HasSkippedRows reports whether a table has rows that Options.From has skipped.
func HasSkippedRows(ctx context.Context, q store.Querier) (exists bool, err error) {
	const query = `SELECT EXISTS (SELECT 1 FROM intake_rows WHERE event_id = '' AND position IS NULL)`
	err = q.QueryRowContext(ctx, query).Scan(&exists)
	return exists, err
}

// HasEventsWithoutRows reports whether the row of any unfinished event has left its table, as
// happens when the application's file is restored.
func HasEventsWithoutRows(ctx context.Context, q store.Querier) (exists bool, err error) {
	// The query takes the unfinished events without a ledger entry. Of those, only the events with
	// the header SourceRow ever had a row. An idle service does not read the ledger, which has all pending timers.
	const query = `
		SELECT CASE
			WHEN EXISTS (
				SELECT 1 FROM intake_rowless CROSS JOIN outlog_timers t USING (event_id)
				WHERE cancelled_at IS NULL AND NOT in_log
					AND NOT EXISTS (SELECT 1 FROM intake_rows WHERE event_id = t.event_id AND position IS NULL))
			THEN 1
			WHEN NOT EXISTS (` + delivery.SelectUnfinished + `) THEN 0
			ELSE EXISTS (
				SELECT 1
				FROM (` + delivery.SelectUnfinished + ` EXCEPT SELECT position FROM intake_rows) u
					CROSS JOIN outbox o USING (position)
				WHERE iif(json_valid(o.headers), o.headers ->> ?, NULL) IS NOT NULL)
			END`
	err = q.QueryRowContext(ctx, query, outbox.SourceRow).Scan(&exists)
	return exists, err
}
