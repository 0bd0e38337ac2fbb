package parked

import (
	"context"
	"database/sql"

	"outlog/outbox"
	"outlog/store"
)

// Anyone may ask to cancel a job, in any transaction. Only the consumer knows whether an attempt is running, so it
// decides the request: see consumerstate.DecideCancellation.

// Cancellation is an undecided request to give up a job.
type Cancellation struct {
	outbox.Record // It has only the id, the position and the aggregate.

	ID     int64
	Reason string
	Actor  string
	Via    Channel // "" if the request was part of the application's transaction
}

// RequestCancellation stores a request of the context's user, unless there is one already.
func (q Queue) RequestCancellation(ctx context.Context, tx *store.Tx, eventID, reason string) error {
	const query = `
		INSERT INTO outlog_cancellations (consumer, event_id, reason, actor, via) VALUES (?, ?, ?, ?, ?)
		ON CONFLICT DO NOTHING`

	_, err := tx.ExecContext(ctx, query, q.Consumer, eventID, reason, Actor(ctx), Via(ctx))
	return err
}

// Cancellations returns up to limit undecided requests whose ids are above afterID, in order. A limit of -1 means all.
func (q Queue) Cancellations(ctx context.Context, reader store.Querier, afterID int64, limit int) ([]Cancellation, error) {
	const query = `
		SELECT r.id, r.event_id, coalesce(o.position, 0), coalesce(o.aggregate_type, ''), coalesce(o.aggregate_id, ''),
			r.reason, r.actor, r.via
		FROM outlog_cancellations r LEFT JOIN outbox o ON o.event_id = r.event_id
		WHERE r.consumer = ? AND r.id > ?
		ORDER BY r.id LIMIT ?`

	scan := func(rows *sql.Rows, c *Cancellation) error {
		return rows.Scan(&c.ID, &c.EventID, &c.Position, &c.AggregateType, &c.AggregateID, &c.Reason, &c.Actor, &c.Via)
	}
	return store.All(ctx, reader, scan, query, q.Consumer, afterID, limit)
}

// IsBeingCancelled reports whether an event has an undecided request.
func (q Queue) IsBeingCancelled(ctx context.Context, reader store.Querier, eventID string) (bool, error) {
	const query = `SELECT 1 FROM outlog_cancellations WHERE consumer = ? AND event_id = ?`
	return store.Found(reader.QueryRowContext(ctx, query, q.Consumer, eventID), new(int))
}

// DeleteCancellation ends a request.
func DeleteCancellation(ctx context.Context, tx *store.Tx, id int64) error {
	_, err := tx.ExecContext(ctx, `DELETE FROM outlog_cancellations WHERE id = ?`, id)
	return err
}

// Cancel gives up an event for good, in the name of whoever has asked. It does nothing if the event is cancelled
// already. The caller must know that no attempt is running, and that none has succeeded.
func (q Queue) Cancel(ctx context.Context, tx *store.Tx, c *Cancellation) error {
	const selectCancelled = `SELECT 1 FROM outlog_discards WHERE consumer = ? AND event_id = ? AND ` + IsCancellation
	const inAnyState = "1"

	isCancelled, err := store.Found(tx.QueryRowContext(ctx, selectCancelled, q.Consumer, c.EventID), new(int))
	if isCancelled || err != nil {
		return err
	}

	// An application may cancel jobs all day, and that would bury the operators' actions in `outlog history`.
	entry := HistoryEntry{Reason: c.Reason, IsAutomatic: c.Via == "", isCancellation: true}
	ctx = WithActor(WithChannel(ctx, c.Via), c.Actor)

	parkedCount, err := q.Discard(ctx, tx, inAnyState, entry, c.EventID)
	if err != nil {
		return err
	}
	if parkedCount > 0 {
		return q.ExtendAhead(ctx, tx, c.Position)
	}
	return q.DiscardUntried(ctx, tx, entry, &c.Record)
}
