package intake

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"

	"outlog/internal/base/retry"
	"outlog/store"
)

// Held rows are released in steps that alternate with reads of new rows, so a long queue
// behind one invalid row blocks no other aggregate.

// Bounds of one step.
const (
	maxReleaseRows  = 250
	maxReleaseBytes = 8 << 20
)

// releaser imports held rows after an operator has redriven or discarded an invalid row.
type releaser struct {
	dependencies
	record   *recordKeeper
	importer *importer
	remover  *remover

	isRequested bool // An operator may have redriven or discarded a row.
}

// request makes the next step check for redriven and discarded rows.
func (r *releaser) request() { r.isRequested = true }

// dueRow is a held row that is due for another attempt.
type dueRow struct {
	id, number                 int64
	eventID                    string
	aggregateType, aggregateID string
	copySize                   int64
}

// unblockFirstRowsSQL schedules a retry for each blocked row that has become the first held row of
// its aggregate, as happens when an operator discards the invalid row before it.
const unblockFirstRowsSQL = `
	UPDATE intake_held
	SET state = 'retrying'
	WHERE state = 'blocked' AND id IN (
		SELECT min(id)
		FROM intake_held
		WHERE source = ? AND state <> 'discarded'
		GROUP BY aggregate_id, aggregate_type)`

// unblockFirstRows counts the held rows, and unblocks those that no longer wait for another.
func (r *releaser) unblockFirstRows(ctx context.Context) error {
	if err := r.importer.recountHeldRows(ctx); err != nil {
		return err
	}
	if !r.importer.hasHeldRows() {
		return nil
	}

	return r.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, unblockFirstRowsSQL, r.record.path())
		return err
	})
}

// step cleans up after discarded rows, and retries one batch of the held rows that are due.
func (r *releaser) step(ctx context.Context) error {
	if !r.isRequested {
		return nil
	}
	if err := r.cleanUpDiscarded(ctx); err != nil {
		return err
	}

	due, err := r.readDueRows(ctx)
	if err != nil {
		return err
	}
	if len(due) == 0 {
		r.isRequested = false
		return nil
	}
	return r.release(ctx, due)
}

// cleanUpDiscarded completes an operator's discard of held rows. It empties the log's copy of each
// row (the column row), which also marks the discard as handled. It then schedules the deletion of
// these rows from the source, and a retry of the rows that they have blocked.
func (r *releaser) cleanUpDiscarded(ctx context.Context) error {
	const isNewlyDiscarded = `state = 'discarded' AND length(row) > 0 AND source = ?`
	const query = `SELECT EXISTS (SELECT 1 FROM intake_held WHERE ` + isNewlyDiscarded + `)`

	var exists bool
	if err := r.reader.QueryRowContext(ctx, query, r.record.path()).Scan(&exists); err != nil {
		return err
	}
	if !exists {
		return nil
	}

	// Both updates commit together, because a discard that is marked as handled is not found again.
	err := r.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, unblockFirstRowsSQL, r.record.path()); err != nil {
			return err
		}
		_, err := tx.ExecContext(ctx, `UPDATE intake_held SET row = x'' WHERE `+isNewlyDiscarded, r.record.path())
		return err
	})
	if err != nil {
		return err
	}

	r.remover.requestPass()
	return r.importer.recountHeldRows(ctx)
}

// readDueRows returns the next held rows to retry, within limits on their number and size. Each row
// in the state retrying is followed by the rows that it blocks, in order.
func (r *releaser) readDueRows(ctx context.Context) (due []dueRow, err error) {
	// The redundant tests of the state let SQLite use the partial indexes.
	const (
		columns = `SELECT id, number, event_id, aggregate_type, aggregate_id, length(row) FROM intake_held `

		selectRetrying = columns + `
			WHERE state IN ('dead', 'retrying') AND state = 'retrying' AND source = ?
			ORDER BY id
			LIMIT ?`
		selectBlocked = columns + `
			WHERE aggregate_id = ? AND aggregate_type = ? AND id > ?
				AND state <> 'discarded' AND state = 'blocked' AND source = ?
			ORDER BY id
			LIMIT ?`
	)
	scan := func(rows *sql.Rows, row *dueRow) error {
		return rows.Scan(&row.id, &row.number, &row.eventID, &row.aggregateType, &row.aggregateID, &row.copySize)
	}

	retrying, err := store.All(ctx, r.reader, scan, selectRetrying, r.record.path(), maxReleaseRows)
	if err != nil {
		return nil, err
	}

	for _, row := range retrying {
		due = append(due, row)
		if row.aggregateType == "" || row.aggregateID == "" {
			continue // A row without an aggregate blocks no other row.
		}

		limitPerAggregate := maxReleaseRows / len(retrying)
		blocked, err := store.All(ctx, r.reader, scan, selectBlocked,
			row.aggregateID, row.aggregateType, row.id, r.record.path(), limitPerAggregate)
		if err != nil {
			return nil, err
		}
		due = append(due, blocked...)
	}

	return limitToReleaseBytes(due), nil
}

// limitToReleaseBytes cuts the list after the row whose copy brings the total above
// maxReleaseBytes.
func limitToReleaseBytes(due []dueRow) []dueRow {
	var size int64
	for i := range due {
		size += due[i].copySize
		if size > maxReleaseBytes {
			return due[:i+1]
		}
	}
	return due
}

// release retries held rows in one transaction, with the content that they now have in the source.
func (r *releaser) release(ctx context.Context, due []dueRow) error {
	numbers := make([]int64, len(due))
	for i := range due {
		numbers[i] = due[i].number
	}
	currentRows, err := r.source.Find(ctx, numbers)
	if err != nil {
		return err
	}

	return r.importer.transact(ctx, upToCursor, func(t *importTx) error {
		return t.releaseRows(ctx, due, currentRows)
	})
}

// releaseRows retries held rows in order, and stops each aggregate at a row that is still invalid.
// currentRows[i] is what the source now has for due[i]. Due rows beyond the end of currentRows wait
// for a later step.
func (t *importTx) releaseRows(ctx context.Context, due []dueRow, currentRows []*Row) error {
	type aggregate struct{ aggregateType, id string }
	type progress struct{ hitInvalidRow bool }
	attempted := map[aggregate]progress{}
	for i, row := range currentRows {
		held := due[i]
		key := aggregate{held.aggregateType, held.aggregateID}
		hasAggregate := key.aggregateType != "" && key.id != ""
		if hasAggregate && attempted[key].hitInvalidRow {
			continue
		}

		isReleased, err := t.releaseRow(ctx, held, row)
		if err != nil {
			return fmt.Errorf("row %d: %w", held.number, err)
		}
		attempted[key] = progress{hitInvalidRow: !isReleased}
	}

	// If an aggregate had more blocked rows than fit into this step, the next step continues there.
	const unblockFirst = `
		UPDATE intake_held
		SET state = 'retrying'
		WHERE state = 'blocked' AND id = (
			SELECT id
			FROM intake_held
			WHERE aggregate_id = ? AND aggregate_type = ? AND state <> 'discarded' AND source = ?
			ORDER BY id
			LIMIT 1)`
	for key := range attempted {
		if _, err := t.tx.ExecContext(ctx, unblockFirst, key.id, key.aggregateType, t.record.path); err != nil {
			return err
		}
	}
	return nil
}

// releaseRow retries a held row: it appends the row's event, or marks the row as dead if it is
// still invalid. sourceRow is the source's row with the same number, or nil. isReleased reports
// that the row no longer blocks its aggregate.
func (t *importTx) releaseRow(ctx context.Context, held dueRow, sourceRow *Row) (isReleased bool, err error) {
	const selectCopy = `SELECT row FROM intake_held WHERE id = ? AND state <> 'discarded'`
	var copyJSON []byte
	found, err := store.Found(t.tx.QueryRowContext(ctx, selectCopy, held.id), &copyJSON)
	if err != nil {
		return true, err
	}
	if !found {
		return true, nil // An operator has discarded the row meanwhile.
	}

	content, err := t.chooseRetryContent(ctx, held, sourceRow, copyJSON)
	if err != nil {
		return false, err
	}
	eventID, invalidReason, err := t.appendEvent(ctx, content.row, content.eventID)
	if err != nil {
		return false, err
	}

	isReleased = invalidReason == ""
	if isReleased {
		_, err = t.tx.ExecContext(ctx, `DELETE FROM intake_held WHERE id = ?`, held.id)
		t.held.rows--
		t.held.bytes -= heldOverhead + int64(len(copyJSON))
	} else {
		const markDead = `UPDATE intake_held SET state = 'dead', reason = ? WHERE id = ?`
		_, err = t.tx.ExecContext(ctx, markDead, retry.TruncateError(invalidReason), held.id)
		eventID = held.eventID // No event was appended, so the row keeps its event id.
	}
	if err != nil {
		return isReleased, err
	}
	if !content.isFromSource {
		return isReleased, nil
	}

	// The application may have corrected the row, so update its entry in the ledger.
	t.duplicateCount-- // linkToEvent counts the row as a duplicate, which it is not.
	return isReleased, t.linkToEvent(ctx, sourceRow, sourceRow.Ref(), eventID)
}

// retryContent is the version of a held row that a retry imports.
type retryContent struct {
	row          *Row
	eventID      string
	isFromSource bool // Otherwise the row is the log's copy.
}

// chooseRetryContent returns the version of a held row to retry, and the id for its event. It
// prefers current, the row in the source, which the application may have corrected. It falls back
// to copyJSON, the log's copy, if the row was deleted or another row has its number now.
func (t *importTx) chooseRetryContent(
	ctx context.Context, held dueRow, current *Row, copyJSON []byte,
) (retryContent, error) {
	var saved rowCopy
	if err := json.Unmarshal(copyJSON, &saved); err != nil {
		return retryContent{}, err
	}
	entries, err := t.record.readLedger(ctx, t.tx, held.number, held.number)
	if err != nil {
		return retryContent{}, err
	}
	hasLegacyID, err := t.isLegacyID(ctx, held.eventID)
	if err != nil {
		return retryContent{}, err
	}

	entry := entries[held.number]
	isInSource := current != nil && entry.eventID == held.eventID && entry.matches(current, current.Ref())
	if !isInSource {
		row := &saved.Row
		if saved.Partial {
			row = &Row{Invalid: "the row was deleted from the table while it waited, " +
				"and max_disk left no room for a copy"}
		}
		return retryContent{row: row, eventID: held.eventID}, nil
	}

	identity, err := t.identify(ctx, current, hashContent(&current.Event), "")
	if err != nil {
		return retryContent{}, err
	}
	eventID := held.eventID
	if !identity.isGloballyUnique && !hasLegacyID {
		// Without a UUID or ULID, the id is derived from the content, which may have changed. Derive it
		// again, so that an import into a new data directory would give the same id. An id that an
		// early release has assigned stays.
		eventID = t.record.eventIDFromContent(current).String()
	}
	return retryContent{row: current, eventID: eventID, isFromSource: true}, nil
}
