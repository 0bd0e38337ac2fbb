package parked

import (
	"context"

	"outlog/outbox"
	"outlog/store"
)

// note adds an operator's action on an event to the history. attempt is how many attempts
// there had been, and text is the reason that the operator gave.
func (q Queue) note(ctx context.Context, tx *store.Tx, r *outbox.Record, attempt int, outcome, text string, corrected []byte) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO outlog_attempts (consumer, event_id, position, attempt, outcome, error, at, payload)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?)`, q.Consumer, r.EventID, r.Position, attempt, outcome, text, tx.Now().UnixMicro(), corrected)
	return err
}

// Redrive gives a dead event another chance: it is due now, with no attempt counted, or
// blocked if an earlier one of its aggregate is parked. It reports false when the event
// is not dead. With a payload, the consumer gets that one from now on, see Corrected.
func (q Queue) Redrive(ctx context.Context, tx *store.Tx, eventID, reason string, payload []byte) (bool, error) {
	it, err := q.dead(ctx, tx, eventID, "redriven", reason, payload)
	if it == nil || err != nil {
		return false, err
	}
	if _, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET state = 'retrying', attempts = 0, next_attempt_at = ?, delay_us = 0, deaths = 0, alone = 0
		WHERE consumer = ? AND event_id = ?`, tx.Now().UnixMicro(), q.Consumer, eventID); err != nil {
		return false, err
	}
	_, err = q.Block(ctx, tx, &it.Record)
	return true, err
}

// Discard gives a dead event up for good and makes the next one of its aggregate due.
// It reports false when the event is not dead.
func (q Queue) Discard(ctx context.Context, tx *store.Tx, eventID, reason string) (bool, error) {
	it, err := q.dead(ctx, tx, eventID, "discarded", reason, nil)
	if it == nil || err != nil {
		return false, err
	}
	_, err = q.Done(ctx, tx, eventID)
	return true, err
}

// dead returns a dead event after it has noted what becomes of it, nil if it is not dead.
func (q Queue) dead(ctx context.Context, tx *store.Tx, eventID, outcome, reason string, payload []byte) (*Item, error) {
	found, err := q.Get(ctx, tx, eventID)
	if err != nil || len(found) == 0 || found[0].State != Dead {
		return nil, err
	}
	it := &found[0]
	return it, q.note(ctx, tx, &it.Record, it.Attempts, outcome, reason, payload)
}

// Nudge ends the back-off of the whole consumer, also if another process runs it. It does
// nothing on a log without records (see HasRecords).
func (q Queue) Nudge(ctx context.Context, tx *store.Tx) error {
	if ok, err := HasRecords(ctx, tx); err != nil || !ok {
		return err
	}
	_, err := tx.ExecContext(ctx, `UPDATE outlog_consumers SET nudged_at = max(nudged_at + 1, ?) WHERE name = ?`, tx.Now().UnixMicro(), q.Consumer)
	return err
}
