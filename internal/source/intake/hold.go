package intake

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A held row is invalid, or waits for an invalid row of its aggregate in the same source. It
// stays in the source. The log also keeps a copy, in case the application deletes the row. Copies
// have a quota, because they must never use up the space that other rows' events need.

// rowCopy is a held row as the log stores it.
type rowCopy struct {
	Row
	Partial bool `json:",omitempty"` // The copy has only the row's number, and at most a payload preview.
}

// previewBytes is how much of an invalid row's payload operators can always see.
const previewBytes = 1024

func payloadPreview(payload []byte) []byte { return payload[:min(len(payload), previewBytes)] }

// heldOverhead is about how many bytes a held row takes in the log without its copy.
const heldOverhead = 300

// heldUsage counts the held rows of a source, and the bytes that they take in the log.
type heldSize struct{ rows, bytes int64 }

// heldQuota returns the source's share of Options.MaxHeldBytes.
func (m *importer) room() int64 { return m.opts.Room / m.opts.Group.size() }

// hasSpaceForCopy reports whether a full copy fits. Full copies may fill only half of the quota, so
// that further rows can still be held with a partial copy.
func (t *importing) roomFor(bytes int) bool {
	return t.opts.Room == 0 || t.held.bytes+int64(bytes) <= t.room()/2
}

// encodeCopy returns the JSON to store for a held row. It is a full copy if the quota allows.
func (t *importing) copyOf(r *Row, state string) ([]byte, error) {
	if t.roomFor(len(r.Event.Payload)) {
		whole, err := json.Marshal(rowCopy{Row: *r})
		if err != nil {
			return whole, err
		}
		if t.roomFor(len(whole)) {
			return whole, nil
		}
	}

	c := rowCopy{Row: Row{Number: r.Number}, Partial: true}
	if state != string(parked.Blocked) {
		c.Event.Payload = payloadPreview(r.Event.Payload)
	}
	return json.Marshal(c)
}

// hold adds a row to intake_held, and returns the event id under which it is held.
func (t *importing) hold(ctx context.Context, r *Row, id, state, reason string) (string, error) {
	const insert = `
		INSERT INTO intake_held
			(event_id, source, number, key, aggregate_type, aggregate_id, type, row, state, reason, held_at)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
		ON CONFLICT (event_id) DO NOTHING`

	if t.opts.Room > 0 && t.held.bytes > t.room() {
		return "", fmt.Errorf("%d rows are invalid or wait for one that is, and max_disk has no room for more; "+
			"`outlog intake list` shows which rows to correct or discard", t.held.rows)
	}
	stored, err := t.copyOf(r, state)
	if err != nil {
		return "", err
	}

	// Format 1 may hold another row under id. The id that is made from the content is the fallback.
	contentID := t.record.idOfContent(r).String()
	for _, candidateID := range []string{id, contentID} {
		n, err := store.Affected(t.tx.ExecContext(ctx, insert,
			candidateID, t.record.path, r.Number, boundedText(r.KeyText),
			boundedText(r.Event.AggregateType), boundedText(r.Event.AggregateID), boundedText(r.Event.Type),
			stored, state, retry.TruncateError(reason), t.tx.Now().UnixMicro()))
		if err != nil {
			return "", err
		}
		if n == 1 {
			t.stuck++
			t.held.rows++
			t.held.bytes += heldOverhead + int64(len(stored))
			return candidateID, nil
		}
	}
	return contentID, nil // The same row is held already.
}

// refreshHeldRow updates the number and the copy of a row that was read again, if that row is held.
// The new copy is partial if the quota has been lowered too far for a full copy.
func (t *importing) relink(ctx context.Context, r *Row, eventID string) error {
	const (
		query  = `SELECT state, length(row) FROM intake_held WHERE event_id = ? AND source = ? AND state <> 'discarded'`
		update = `UPDATE intake_held SET number = ?, row = ? WHERE event_id = ?`
	)

	var state string
	var size int64
	found, err := store.Found(t.tx.QueryRowContext(ctx, query, eventID, t.record.path), &state, &size)
	if err != nil {
		return err
	}
	if !found {
		return nil
	}

	t.held.bytes -= size
	stored, err := t.copyOf(r, state)
	t.held.bytes += int64(len(stored))
	_, updateErr := t.tx.ExecContext(ctx, update, r.Number, stored, eventID)
	return errors.Join(err, updateErr)
}

// isBlocked reports whether an earlier row of the same aggregate is held. A row without an aggregate
// is never blocked.
func (t *importing) isBlocked(ctx context.Context, r *Row) (is bool, err error) {
	if t.held.rows == 0 || r.Event.AggregateType == "" || r.Event.AggregateID == "" {
		return false, nil
	}

	const query = `
		SELECT EXISTS (
			SELECT 1 FROM intake_held
			WHERE aggregate_type = ? AND aggregate_id = ? AND state <> 'discarded' AND source = ?)`
	err = t.tx.QueryRowContext(ctx, query, r.Event.AggregateType, r.Event.AggregateID, t.record.path).Scan(&is)
	return is, err
}
