package intake

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/retry"
	"outlog/store"
)

// A held row is invalid, or waits for an invalid row of its aggregate in the same source. It
// stays in the source. The log also keeps a copy, in case the application deletes the row. Copies
// have a quota, because they must never use up the space that other rows' events need.

// heldState is the column state of intake_held. Queries spell the states out, so that SQLite can
// match them with its partial indexes.
type heldState string

const (
	heldDead      heldState = "dead"      // The row is invalid, and waits for an operator.
	heldBlocked   heldState = "blocked"   // An earlier row of its aggregate is held.
	heldRetrying  heldState = "retrying"  // It was redriven or unblocked, and is due.
	heldDiscarded heldState = "discarded" // An operator has given it up.
)

// rowCopy is a held row as the log stores it.
type rowCopy struct {
	Row
	Partial bool `json:",omitempty"` // The copy has only the row's number, and at most a payload preview.
}

// heldOverhead is about how many bytes a held row takes in the log without its copy.
const heldOverhead = 300

// heldUsage counts the held rows of a source, and the bytes that they take in the log.
type heldUsage struct{ rows, bytes int64 }

func (imp *importer) hasHeldRows() bool { return imp.held.rows > 0 }

// recountHeldRows reads imp.held from the database. That is needed at the start and after a
// discard. The importer's own transactions keep the count up to date otherwise.
func (imp *importer) recountHeldRows(ctx context.Context) error {
	const query = `
		SELECT count(*), coalesce(sum(length(row) + ?), 0)
		FROM intake_held
		WHERE source = ? AND state <> 'discarded'`

	result := imp.reader.QueryRowContext(ctx, query, heldOverhead, imp.record.path())
	err := result.Scan(&imp.held.rows, &imp.held.bytes)
	imp.status.setHeld(imp.held.rows)
	return err
}

// heldQuota returns the source's share of Options.MaxHeldBytes.
func (t *importTx) heldQuota() int64 { return t.opts.MaxHeldBytes / t.opts.Group.sourceCount() }

// hasSpaceForCopy reports whether a full copy fits. Full copies may fill only half of the quota, so
// that further rows can still be held with a partial copy.
func (t *importTx) hasSpaceForCopy(bytes int) bool {
	return t.opts.MaxHeldBytes == 0 || t.held.bytes+int64(bytes) <= t.heldQuota()/2
}

// encodeCopy returns the JSON copy that the log keeps of a held row, in case the application
// deletes the row. If the quota has no space for a full copy, the copy has only the row's number
// and, for an invalid row, the start of its payload to show to operators.
func (t *importTx) encodeCopy(row *Row, state heldState) ([]byte, error) {
	// The first check avoids encoding a payload that cannot fit.
	if t.hasSpaceForCopy(len(row.Event.Payload)) {
		fullCopy, err := json.Marshal(rowCopy{Row: *row})
		if err != nil {
			return fullCopy, err
		}
		if t.hasSpaceForCopy(len(fullCopy)) {
			return fullCopy, nil
		}
	}

	partialCopy := rowCopy{Row: Row{Number: row.Number}, Partial: true}
	if state != heldBlocked {
		partialCopy.Event.Payload = intakestate.PayloadPreview(row.Event.Payload)
	}
	return json.Marshal(partialCopy)
}

// hold stores an invalid or blocked row in intake_held instead of importing it, and returns the
// event id under which it is held. It fails if the held rows have used up their quota of space.
func (t *importTx) hold(ctx context.Context, row *Row, id string, state heldState, reason string) (string, error) {
	const insert = `
		INSERT INTO intake_held
			(event_id, source, number, key, aggregate_type, aggregate_id, type, row, state, reason, held_at)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
		ON CONFLICT (event_id) DO NOTHING`

	if t.opts.MaxHeldBytes > 0 && t.held.bytes > t.heldQuota() {
		return "", fmt.Errorf("%d rows are invalid or wait for one that is, and max_disk has no room for more; "+
			"`outlog intake list` shows which rows to correct or discard", t.held.rows)
	}
	copyJSON, err := t.encodeCopy(row, state)
	if err != nil {
		return "", err
	}

	// An old version of outlog may have held another row under the same id. In that case, use the
	// id that is derived from the row's content.
	contentID := t.record.eventIDFromContent(row).String()
	for _, candidateID := range []string{id, contentID} {
		inserted, err := store.Affected(t.tx.ExecContext(ctx, insert,
			candidateID, t.record.path, row.Number, boundedText(row.KeyText),
			boundedText(row.Event.AggregateType), boundedText(row.Event.AggregateID), boundedText(row.Event.Type),
			copyJSON, string(state), retry.TruncateError(reason), t.tx.Now().UnixMicro()))
		if err != nil {
			return "", err
		}
		if inserted == 1 {
			t.heldSinceLastEvent++
			t.held.rows++
			t.held.bytes += heldOverhead + int64(len(copyJSON))
			return candidateID, nil
		}
	}
	return contentID, nil // The same row is held already.
}

// refreshHeldRow updates the log's copy of a held row after the row was read again, because its
// content or its number may have changed. It does nothing if the row is not held.
func (t *importTx) refreshHeldRow(ctx context.Context, row *Row, eventID string) error {
	const (
		query  = `SELECT state, length(row) FROM intake_held WHERE event_id = ? AND source = ? AND state <> 'discarded'`
		update = `UPDATE intake_held SET number = ?, row = ? WHERE event_id = ?`
	)

	var state heldState
	var oldSize int64
	found, err := store.Found(t.tx.QueryRowContext(ctx, query, eventID, t.record.path), &state, &oldSize)
	if err != nil {
		return err
	}
	if !found {
		return nil
	}

	t.held.bytes -= oldSize // The old copy must not count when encodeCopy checks the quota.
	copyJSON, err := t.encodeCopy(row, state)
	t.held.bytes += int64(len(copyJSON))
	_, updateErr := t.tx.ExecContext(ctx, update, row.Number, copyJSON, eventID)
	return errors.Join(err, updateErr)
}

// isBlocked reports whether an earlier row of the same aggregate is held. A row without an
// aggregate is never blocked.
func (t *importTx) isBlocked(ctx context.Context, row *Row) (isBlocked bool, err error) {
	if t.held.rows == 0 || row.Event.AggregateType == "" || row.Event.AggregateID == "" {
		return false, nil
	}

	const query = `
		SELECT EXISTS (
			SELECT 1 FROM intake_held
			WHERE aggregate_type = ? AND aggregate_id = ? AND state <> 'discarded' AND source = ?)`
	err = t.tx.QueryRowContext(ctx, query, row.Event.AggregateType, row.Event.AggregateID, t.record.path).Scan(&isBlocked)
	return isBlocked, err
}
