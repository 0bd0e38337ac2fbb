package posted

import (
	"context"
	"crypto/sha256"
	"fmt"

	"outlog/outbox"
	"outlog/store"
)

// event is a posted event. Source and SourceID together are its deduplication key.
type event struct {
	Source, SourceID string
	outbox.Received  // Its ID is assigned when it is stored.
}

// dedupKey returns the key under which the table intake_posted records the event.
func (e *event) dedupKey() []byte {
	sum := sha256.Sum256([]byte(e.Source + "\x00" + e.SourceID))
	return sum[:16]
}

// Receipt is the result of posting one event.
type Receipt struct {
	EventID     string `json:"event_id"`           // The event's ULID in the log.
	Position    int64  `json:"position,omitempty"` // 0 if the event is delayed, or has been pruned
	IsDuplicate bool   `json:"known"`              // The event is a duplicate, and was not stored again.
}

// storeAll appends the events to the log in one transaction, and skips duplicates. It returns once
// they are on disk. Its errors are those of outbox.Log.Receive and store.DB.Update.
func storeAll(ctx context.Context, db *store.Engine, log *outbox.Engine, events []event) (receipts []Receipt, err error) {
	err = db.Update(ctx, func(tx *store.Tx) error {
		receipts = make([]Receipt, 0, len(events))
		for i := range events {
			r, err := storeOne(ctx, tx, log, db.NewID(), &events[i])
			if err != nil {
				return fmt.Errorf("event %d of %d: %w", i+1, len(events), err)
			}
			receipts = append(receipts, r)
		}
		return nil
	})
	return receipts, err
}

// storeOne appends an event under the given id. For a duplicate it returns the original's receipt.
func storeOne(ctx context.Context, tx *store.Tx, log *outbox.Engine, id string, e *event) (receipt Receipt, err error) {
	key := e.dedupKey()
	row := tx.QueryRowContext(ctx, `
		SELECT p.event_id, coalesce(o.position, 0)
		FROM intake_posted p
		LEFT JOIN outbox o ON o.event_id = p.event_id
		WHERE key = ?`,
		key)
	receipt.IsDuplicate, err = store.Found(row, &receipt.EventID, &receipt.Position)
	if err != nil {
		return receipt, err
	}
	if receipt.IsDuplicate {
		return receipt, nil
	}

	received := e.Received
	received.ID = id
	stored, err := log.Receive(ctx, tx, received)
	if err != nil {
		return receipt, err
	}

	receipt.EventID, receipt.Position = stored.ID, stored.Position
	_, err = tx.ExecContext(ctx, `INSERT INTO intake_posted (key, event_id, received_at) VALUES (?, ?, ?)`,
		key, receipt.EventID, tx.Now().UnixMicro())
	return receipt, err
}
