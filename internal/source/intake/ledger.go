package intake

import (
	"context"
	"database/sql"
	"fmt"

	"outlog/internal/maintenance/delivery"
	"outlog/outbox"
	"outlog/store"
)

// The ledger, table intake_rows, has an entry for each imported row that is still in its
// source. It shows whether the row with a number is still the one that was imported, and which
// rows belong to finished events.

// entry is what the ledger knows about a row.
type entry struct {
	number int64

	// A hash is NULL if the settings have since named other columns for its inputs.
	mark, content sql.Null[int64]

	eventID string // It is "" if the row was skipped.
	held    bool
}

// is reports whether the entry describes this row. A held row may have other content by
// now, because that is how the application corrects it.
func (e entry) is(r *Row, p Place) bool {
	if e.number != p.Number {
		return false
	}
	keyMatches := !e.mark.Valid || e.mark.V == p.mark || e.mark.V == r.formerMark()
	contentMatches := !e.content.Valid || e.content.V == p.content || e.held
	return keyMatches && contentMatches
}

// current reports whether the entry needs no update for this row.
func (e entry) current(p Place) bool {
	storedRef := Place{Number: e.number, mark: e.mark.V, content: e.content.V}
	return e.mark.Valid && e.content.Valid && p == storedRef
}

// entries returns the ledger's entries with numbers in a closed range, by number.
func (s *record) entries(
	ctx context.Context, q store.Querier, from, through int64,
) (map[int64]entry, error) {
	const query = `
		SELECT number, mark, content, event_id,
			EXISTS (SELECT 1 FROM intake_held h WHERE h.event_id = r.event_id AND state <> 'discarded')
		FROM intake_rows r
		WHERE source = ? AND number BETWEEN ? AND ?`

	list, err := store.All(ctx, q, func(rows *sql.Rows, e *entry) error {
		return rows.Scan(&e.number, &e.mark, &e.content, &e.eventID, &e.held)
	}, query, s.id, from, through)
	if err != nil {
		return nil, fmt.Errorf("read which rows were imported: %w", err)
	}

	byNumber := make(map[int64]entry, len(list))
	for _, e := range list {
		byNumber[e.number] = e
	}
	return byNumber, nil
}

// upsertLedger takes the source's id, and tuples of number, key hash, content hash and event id.
// SQLite needs the WHERE clause to parse an ON CONFLICT that follows a SELECT.
var enterRows = forRows(`
	INSERT OR FAIL INTO intake_rows (source, number, mark, content, event_id, position)
	SELECT ?, column1, column2, column3, column4, coalesce(
		(SELECT position FROM outbox WHERE event_id = column4),
		iif(column4 = '' OR EXISTS (SELECT 1 FROM intake_held WHERE event_id = column4), NULL, 0))
	FROM (VALUES ROWS)
	WHERE true
	ON CONFLICT DO UPDATE SET
		mark = excluded.mark,
		content = excluded.content,
		event_id = excluded.event_id,
		position = iif(excluded.position > 0 OR event_id <> excluded.event_id, excluded.position, position)`,
	`(?, ?, ?, ?)`)

// addToLedger records each row's event, and that event's position. The position is NULL for a held or
// skipped row, and 0 for a row that has come back after its event was pruned. An existing entry
// keeps the position of its pruned event.
func (s *record) enter(ctx context.Context, tx *store.Tx, rows ...imported) error {
	args := append(make([]any, 0, 1+4*len(rows)), s.id)
	for _, r := range rows {
		args = append(args, r.place.Number, r.place.mark, r.place.content, r.eventID)
	}
	_, err := tx.ExecContext(ctx, enterRows(len(rows)), args...)
	return err
}

// forget removes the entries of rows that have left the source.
func (s *record) forget(ctx context.Context, db *store.DB, numbers []int64) error {
	if len(numbers) == 0 {
		return nil
	}

	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		for _, number := range numbers {
			_, err := tx.ExecContext(ctx, `DELETE FROM intake_rows WHERE source = ? AND number = ?`, s.id, number)
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// AnySkipped reports whether a table has rows that Options.From has skipped.
func AnySkipped(ctx context.Context, q store.Querier) (is bool, err error) {
	const query = `SELECT EXISTS (SELECT 1 FROM intake_rows WHERE event_id = '' AND position IS NULL)`
	err = q.QueryRowContext(ctx, query).Scan(&is)
	return is, err
}

// HasEventsWithoutRows reports whether the row of any unfinished event has left its table, as happens
// when the application's file is restored.
func AnyRowless(ctx context.Context, q store.Querier) (is bool, err error) {
	const query = `
		SELECT EXISTS (
			SELECT 1
			FROM (` + delivery.Unfinished + ` EXCEPT SELECT position FROM intake_rows) u
				CROSS JOIN outbox o USING (position)
			WHERE iif(json_valid(o.headers), o.headers ->> ?, NULL) IS NOT NULL)`
	err = q.QueryRowContext(ctx, query, outbox.SourceRow).Scan(&is)
	return is, err
}
