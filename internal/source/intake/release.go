package intake

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"

	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/store"
)

// Held rows are released in steps that alternate with reads of new rows, so a long queue
// behind one invalid row blocks no other aggregate.

// Bounds of one step.
const (
	releaseRows  = 250
	releaseBytes = 8 << 20
)

// releaser imports held rows after an operator has redriven or discarded an invalid row.
type releaser struct {
	*subject
	rows    *importer
	removal *remover
	decided bool // An operator may have redriven or discarded a row.
}

// dueRow is a held row that is due for another attempt.
type heldRow struct {
	id, number                 int64
	eventID                    string
	aggregateType, aggregateID string
	size                       int64
}

// unblockFirstRows counts the source's held rows again. If the first held row of an aggregate is
// blocked, nothing blocks it any more, so it becomes due.
func (rl *releaser) resume(ctx context.Context) error {
	if err := rl.count(ctx); err != nil {
		return err
	}
	if rl.rows.held.rows == 0 {
		return nil
	}

	const update = `
		UPDATE intake_held
		SET state = 'retrying'
		WHERE state = 'blocked' AND id IN (
			SELECT min(id)
			FROM intake_held
			WHERE source = ? AND state <> 'discarded'
			GROUP BY aggregate_id, aggregate_type)`
	return rl.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, update, rl.record.path)
		return err
	})
}

func (rl *releaser) count(ctx context.Context) error {
	err := private.Reader(rl.db).QueryRowContext(ctx, `SELECT count(*), coalesce(sum(length(row) + ?), 0) FROM intake_held WHERE source = ? AND state <> 'discarded'`,
		heldOverhead, rl.record.path).Scan(&rl.rows.held.rows, &rl.rows.held.bytes)
	rl.update(func(s *Status) { s.Held = rl.rows.held.rows })
	return err
}

// step cleans up after discarded rows, and retries one batch of the held rows that are due.
func (rl *releaser) step(ctx context.Context) error {
	if !rl.decided {
		return nil
	}
	if err := rl.settleDiscarded(ctx); err != nil {
		return err
	}

	due, err := rl.dueRows(ctx)
	if err != nil {
		return err
	}
	if len(due) == 0 {
		rl.decided = false
		return nil
	}
	return rl.release(ctx, due)
}

// settleDiscarded drops the copies of newly discarded rows, and makes the rows after them due.
func (rl *releaser) settleDiscarded(ctx context.Context) error {
	const unsettled = `state = 'discarded' AND length(row) > 0 AND source = ?`
	const query = `SELECT EXISTS (SELECT 1 FROM intake_held WHERE ` + unsettled + `)`

	var any bool
	if err := private.Reader(rl.db).QueryRowContext(ctx, query, rl.record.path).Scan(&any); err != nil {
		return err
	}
	if !any {
		return nil
	}

	err := rl.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE intake_held SET row = x'' WHERE `+unsettled, rl.record.path)
		return err
	})
	if err != nil {
		return err
	}

	rl.removal.wanted = true
	return rl.resume(ctx)
}

// readDueRows returns the rows to attempt in this step. Each retrying row is followed by the rows
// that it blocks, in order.
func (rl *releaser) dueRows(ctx context.Context) (list []heldRow, err error) {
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
	scan := func(rows *sql.Rows, h *heldRow) error {
		return rows.Scan(&h.id, &h.number, &h.eventID, &h.aggregateType, &h.aggregateID, &h.size)
	}

	heads, err := store.All(ctx, private.Reader(rl.db), scan, selectRetrying, rl.record.path, releaseRows)
	if err != nil {
		return nil, err
	}

	for _, h := range heads {
		list = append(list, h)
		if h.aggregateType == "" || h.aggregateID == "" {
			continue
		}
		waiting, err := store.All(ctx, private.Reader(rl.db), scan, selectBlocked,
			h.aggregateID, h.aggregateType, h.id, rl.record.path, releaseRows/len(heads))
		if err != nil {
			return nil, err
		}
		list = append(list, waiting...)
	}

	var size int64
	for i := range list {
		size += list[i].size
		if size > releaseBytes {
			return list[:i+1], nil
		}
	}
	return list, nil
}

// release retries held rows in one transaction, with the content that they now have in the source.
func (rl *releaser) release(ctx context.Context, list []heldRow) error {
	numbers := make([]int64, len(list))
	for i := range list {
		numbers[i] = list[i].number
	}
	current, err := rl.source.Find(ctx, numbers)
	if err != nil {
		return err
	}

	return rl.rows.transact(ctx, auditing, func(t *importing) error {
		return t.releaseRows(ctx, list, current)
	})
}

// releaseRows retries held rows in order, and stops each aggregate at a row that is still invalid.
// currentRows has the source's row for each due row. If it is shorter, the rest waits for a later step.
func (t *importing) releaseRows(ctx context.Context, due []heldRow, currentRows []*Row) error {
	type aggregate struct{ kind, id string }
	isStopped := map[aggregate]bool{} // It has an entry for each aggregate that was attempted.
	for i, r := range currentRows {
		h := due[i]
		key := aggregate{h.aggregateType, h.aggregateID}
		hasAggregate := key.kind != "" && key.id != ""
		if hasAggregate && isStopped[key] {
			continue
		}

		released, err := t.releaseRow(ctx, h, r)
		if err != nil {
			return fmt.Errorf("row %d: %w", h.number, err)
		}
		isStopped[key] = !released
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
	for key := range isStopped {
		if _, err := t.tx.ExecContext(ctx, unblockFirst, key.id, key.kind, t.record.path); err != nil {
			return err
		}
	}
	return nil
}

// releaseRow appends the event of a held row, or marks the row as dead if it is invalid. current is
// the source's row with the same number, or nil.
func (t *importing) releaseRow(ctx context.Context, h heldRow, r *Row) (released bool, err error) {
	const selectCopy = `SELECT row FROM intake_held WHERE id = ? AND state <> 'discarded'`
	var stored []byte
	found, err := store.Found(t.tx.QueryRowContext(ctx, selectCopy, h.id), &stored)
	if err != nil {
		return true, err
	}
	if !found {
		return true, nil // An operator has discarded the row meanwhile.
	}

	content, err := t.chooseRetryContent(ctx, h, r, stored)
	if err != nil {
		return false, err
	}
	id, reason, err := t.append(ctx, content.row, content.eventID)
	if err != nil {
		return false, err
	}

	released = reason == ""
	if released {
		_, err = t.tx.ExecContext(ctx, `DELETE FROM intake_held WHERE id = ?`, h.id)
		t.held.rows--
		t.held.bytes -= heldOverhead + int64(len(stored))
	} else {
		const markDead = `UPDATE intake_held SET state = 'dead', reason = ? WHERE id = ?`
		_, err = t.tx.ExecContext(ctx, markDead, retry.TruncateError(reason), h.id)
		id = h.eventID
	}
	if err != nil {
		return released, err
	}
	if !content.isFromSource {
		return released, nil
	}

	// The ledger must describe the row as it is now.
	t.known-- // linkToEvent counts the row as a duplicate, which it is not.
	return released, t.link(ctx, r, r.Place(), id)
}

// retryContent is the version of a held row that a retry imports.
type retryContent struct {
	row          *Row
	eventID      string
	isFromSource bool // Otherwise the row is the log's copy.
}

// chooseRetryContent prefers the source's current row, which the application may have corrected. It
// falls back to the log's copy if the row was deleted, or if another row has its number now.
func (t *importing) chooseRetryContent(
	ctx context.Context, h heldRow, current *Row, stored []byte,
) (retryContent, error) {
	var saved rowCopy
	if err := json.Unmarshal(stored, &saved); err != nil {
		return retryContent{}, err
	}
	entries, err := t.record.entries(ctx, t.tx, h.number, h.number)
	if err != nil {
		return retryContent{}, err
	}
	hasLegacyID, err := t.isLegacy(ctx, h.eventID)
	if err != nil {
		return retryContent{}, err
	}

	e := entries[h.number]
	isInSource := current != nil && e.eventID == h.eventID && e.is(current, current.Place())
	if !isInSource {
		row := &saved.Row
		if saved.Partial {
			row = &Row{Invalid: "the row was deleted from the table while it waited, " +
				"and max_disk left no room for a copy"}
		}
		return retryContent{row: row, eventID: h.eventID}, nil
	}

	who, err := t.identify(ctx, current, contentOf(&current.Event), "")
	if err != nil {
		return retryContent{}, err
	}
	eventID := h.eventID
	if !who.global && !hasLegacyID {
		// Use the id that the corrected row would get in a new data directory.
		eventID = t.record.idOfContent(current).String()
	}
	return retryContent{row: current, eventID: eventID, isFromSource: true}, nil
}
