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
	return rl.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE intake_held SET state = 'retrying' WHERE state = 'blocked'
			AND id IN (SELECT min(id) FROM intake_held WHERE source = ? AND state <> 'discarded' GROUP BY aggregate_id, aggregate_type)`, rl.record.path)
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
	if len(due) > 0 {
		err = rl.release(ctx, due)
	}
	if err != nil {
		return err
	}
	rl.decided = len(due) > 0
	return nil
}

// settleDiscarded drops the copies of newly discarded rows, and makes the rows after them due.
func (rl *releaser) settleDiscarded(ctx context.Context) error {
	const unsettled = `state = 'discarded' AND length(row) > 0 AND source = ?`
	var any bool
	if err := private.Reader(rl.db).QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_held WHERE `+unsettled+`)`, rl.record.path).Scan(&any); err != nil {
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
	const columns = `SELECT id, number, event_id, aggregate_type, aggregate_id, length(row) FROM intake_held `
	scan := func(rows *sql.Rows, h *heldRow) error {
		return rows.Scan(&h.id, &h.number, &h.eventID, &h.aggregateType, &h.aggregateID, &h.size)
	}
	heads, err := store.All(ctx, private.Reader(rl.db), scan, columns+`WHERE state IN ('dead', 'retrying') AND state = 'retrying' AND source = ? ORDER BY id LIMIT ?`, rl.record.path, releaseRows)
	if err != nil {
		return nil, err
	}

	for _, h := range heads {
		list = append(list, h)
		if h.aggregateType == "" || h.aggregateID == "" {
			continue
		}
		waiting, err := store.All(ctx, private.Reader(rl.db), scan, columns+`WHERE aggregate_id = ? AND aggregate_type = ? AND id > ? AND state <> 'discarded'
				AND state = 'blocked' AND source = ? ORDER BY id LIMIT ?`, h.aggregateID, h.aggregateType, h.id, rl.record.path, releaseRows/len(heads))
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
		type aggregate struct{ kind, id string }
		stopped := map[aggregate]bool{} // by a row that is still invalid
		for i, r := range current {
			h := list[i]
			a := aggregate{h.aggregateType, h.aggregateID}
			if stopped[a] && a.kind != "" && a.id != "" {
				continue
			}

			released, err := t.releaseRow(ctx, h, r)
			if err != nil {
				return fmt.Errorf("row %d: %w", h.number, err)
			}
			stopped[a] = !released
		}
		for a := range stopped {
			if _, err := t.tx.ExecContext(ctx, `UPDATE intake_held SET state = 'retrying' WHERE state = 'blocked' AND id =
				(SELECT id FROM intake_held WHERE aggregate_id = ? AND aggregate_type = ? AND state <> 'discarded' AND source = ? ORDER BY id LIMIT 1)`, a.id, a.kind, rl.record.path); err != nil {
				return err
			}
		}
		return nil
	})
}

// releaseRow appends the event of a held row, or marks the row as dead if it is invalid. current is
// the source's row with the same number, or nil.
func (t *importing) releaseRow(ctx context.Context, h heldRow, r *Row) (released bool, err error) {
	var stored []byte
	found, err := store.Found(t.tx.QueryRowContext(ctx, `SELECT row FROM intake_held WHERE id = ? AND state <> 'discarded'`, h.id), &stored)
	if err != nil {
		return true, err
	}
	if !found {
		return true, nil // An operator has discarded the row meanwhile.
	}

	var c rowCopy
	if err := json.Unmarshal(stored, &c); err != nil {
		return false, err
	}

	entries, err := t.record.entries(ctx, t.tx, h.number, h.number)
	if err != nil {
		return false, err
	}
	id := h.eventID
	inSource := r != nil && entries[h.number].eventID == id && entries[h.number].is(r, r.Place())
	legacy, err := t.isLegacy(ctx, id)
	if err != nil {
		return false, err
	}
	var who identity
	if inSource {
		who, err = t.identify(ctx, r, contentOf(&r.Event), "")
	}
	switch {
	case err != nil:
		return false, err
	case inSource && !who.global && !legacy:
		id = t.record.idOfContent(r).String() // the id that the corrected row would get in a new data directory
	case !inSource && c.Partial:
		r = &Row{Invalid: "the row was deleted from the table while it waited, and max_disk left no room for a copy"}
	case !inSource:
		r = &c.Row
	}

	id, reason, err := t.append(ctx, r, id)
	if err != nil {
		return false, err
	}
	if reason != "" {
		_, err = t.tx.ExecContext(ctx, `UPDATE intake_held SET state = 'dead', reason = ? WHERE id = ?`, retry.TruncateError(reason), h.id)
		id = h.eventID
	} else {
		_, err = t.tx.ExecContext(ctx, `DELETE FROM intake_held WHERE id = ?`, h.id)
		t.held = heldSize{t.held.rows - 1, t.held.bytes - heldOverhead - int64(len(stored))}
	}
	if err != nil {
		return reason == "", err
	}
	if inSource {
		t.known-- // link counts a row that needed no event
		err = t.link(ctx, r, r.Place(), id)
	}
	return reason == "", err
}
