package relay

import (
	"context"
	"fmt"

	"outlog/store"
)

// Cursor records how far the relay has got, both in the log and on the stream.
type Cursor struct {
	// Position is how far the relay has read the log. Every event up to it is published,
	// skipped, or set aside for later.
	Position int64
	// EventID and StreamSeq identify the last message on the stream. The relay uses them
	// to detect a stream that was changed or replaced. EventID is "" if there was no
	// message.
	EventID   string
	StreamSeq uint64
	// EventPosition is the log position of the last event on the stream. It can be less
	// than Position, because a retried or delayed event is published after newer ones. It
	// is not stored in the database.
	EventPosition int64
}

// claim takes the relay's row for this owner: it raises the fencing token, so
// that every earlier owner's writes fail from now on, and reads the cursor.
func (r *Relay) claim(ctx context.Context) error {
	err := r.db.Update(ctx, func(tx *store.Tx) error {
		err := tx.QueryRowContext(ctx, r.rows.in(`UPDATE outlog_relay SET token = token + 1 WHERE name = 'main' RETURNING token`)).Scan(&r.token)
		if err != nil {
			return fmt.Errorf("claim the relay's cursor: %w", err)
		}
		r.cursor, err = r.stored(ctx, tx)
		return err
	})
	if err == nil {
		r.setCursor(r.cursor)
		r.owner = true
	}
	return err
}

// stored reads the stored cursor, also if another relay owns it. It begins no lower than the prune
// horizon, which has passed a relay that is new or was retired.
func (r *Relay) stored(ctx context.Context, q store.Querier) (c Cursor, err error) {
	err = q.QueryRowContext(ctx, r.rows.in(`SELECT max(position, pruned_through), event_id, stream_seq FROM outlog_relay, outlog_meta WHERE name = 'main'`)).Scan(&c.Position, &c.EventID, &c.StreamSeq)
	if err == nil {
		err = r.findEvent(ctx, q, &c)
	}
	if err != nil {
		return c, fmt.Errorf("read the relay's cursor: %w", err)
	}
	return c, nil
}

// findEvent sets EventPosition: that of the highest event that was published, or
// pruned, if the log does not hold the last one. Position will not do: the event there
// may be parked, and a mirror would miss it.
func (r *Relay) findEvent(ctx context.Context, q store.Querier, c *Cursor) error {
	return q.QueryRowContext(ctx, r.rows.in(`SELECT coalesce((SELECT position FROM outbox WHERE event_id = ?1),
			max(pruned_through, coalesce((SELECT max(last_position) FROM outlog_publications WHERE last_position <= ?2), 0)))
		FROM outlog_meta`), c.EventID, c.Position).Scan(&c.EventPosition)
}

// guard fails with ErrFenced when another owner has taken over. Every write
// transaction of the relay begins with it.
func (r *Relay) guard(ctx context.Context, q store.Querier) error {
	var token int64
	if err := q.QueryRowContext(ctx, r.rows.in(`SELECT token FROM outlog_relay WHERE name = 'main'`)).Scan(&token); err != nil {
		return err
	}
	if token != r.token {
		return ErrFenced
	}
	return nil
}

// guarded runs fn in a transaction, unless another owner has taken over. It does not wait for
// the disk.
func (r *Relay) guarded(ctx context.Context, fn func(tx *store.Tx) error) error {
	return r.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		if err := r.guard(ctx, tx); err != nil {
			return err
		}
		return fn(tx)
	})
}

// guardedDurable runs fn like guarded and then syncs, regardless of Synchronous. Later messages depend
// on the change, so a power loss must not undo it.
func (r *Relay) guardedDurable(ctx context.Context, fn func(tx *store.Tx) error) error {
	if err := r.guarded(ctx, fn); err != nil {
		return err
	}
	return r.db.Sync()
}
