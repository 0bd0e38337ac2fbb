package consumer

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"

	"outlog/internal/parked"
	"outlog/outbox"
	"outlog/store"
)

// state is the consumer's row in outlog_consumers, as last seen. Every batch
// reads it again in its own transaction and starts over if it has changed.
type state struct {
	position   int64 // the cursor: last position finished
	generation int64 // raised by every reset
	paused     bool
}

func readState(ctx context.Context, q store.Querier, name string) (s state, err error) {
	err = q.QueryRowContext(ctx, `SELECT position, generation, paused FROM outlog_consumers WHERE name = ?`, name).Scan(&s.position, &s.generation, &s.paused)
	return s, err
}

// reload takes over the changes that others have made to the consumer's row.
func (c *Consumer) reload(ctx context.Context) error {
	s, err := readState(ctx, c.db.Reader(), c.opts.Name)
	if errors.Is(err, sql.ErrNoRows) {
		return fmt.Errorf("%w: %s", ErrRemoved, c.opts.Name)
	}
	if err == nil && s != c.state {
		c.setState(s)
		c.recovered(s)
	}
	return err
}

func (c *Consumer) setState(s state) {
	c.state = s
	c.generation.Store(s.generation)
	c.paused.Store(s.paused)
}

// begin reads the consumer's row, or makes it when the consumer runs for the first time, and
// notes that it runs. Parked events that were running, or wait for a start, are due again.
func (c *Consumer) begin(ctx context.Context) error {
	encoded, err := json.Marshal(c.routes.patterns())
	if err != nil {
		return err
	}
	found, err := c.newTypes(ctx)
	if err != nil {
		return err
	}
	if err := removeRest(ctx, c.db, c.opts.Name); err != nil {
		return err
	}
	err = c.db.Update(ctx, func(tx *store.Tx) error {
		now := tx.Now().UnixMicro()
		s, err := readState(ctx, tx, c.opts.Name)
		switch {
		case errors.Is(err, sql.ErrNoRows):
			if s.position, err = startPosition(ctx, tx, c.opts.Start); err != nil {
				return err
			}
			s.generation = 1
			_, err = tx.ExecContext(ctx, `INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at)
				VALUES (?1, ?2, ?2, ?3, ?4, ?4)`, c.opts.Name, s.position, string(encoded), now)
		case err == nil:
			if err = checkHorizon(ctx, tx, s.position); err == nil {
				err = c.admit(ctx, tx, found, s.position)
			}
		}
		if err != nil {
			return err
		}
		// The process died while the consumer ran; Recover may have noted that before.
		if err := tx.QueryRowContext(ctx, `SELECT running OR died FROM outlog_consumers WHERE name = ?`, c.opts.Name).Scan(&c.mark); err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, `UPDATE outlog_consumers SET types = ?1, on_dead = ?2,
				unordered_through = CASE WHEN on_dead = 'skip' AND ?2 = 'block' THEN position ELSE unordered_through END,
				running = 1, died = 0, updated_at = ?3 WHERE name = ?4`,
			string(encoded), c.opts.OnDead.String(), now, c.opts.Name); err != nil {
			return err
		}
		c.setState(s)
		return c.queue.Restart(ctx, tx, c.mark)
	})
	if err != nil {
		return fmt.Errorf("register consumer %s: %w", c.opts.Name, err)
	}
	return nil
}

// Recover notes that no consumer of db runs. Call it when this process has become the owner
// of db, before any consumer runs: then those that it does not have are known to be stopped.
//
// For package node of this module.
func Recover(ctx context.Context, db *store.DB) error {
	err := db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_consumers SET running = 0, died = 1 WHERE running = 1`)
		return err
	})
	if err != nil {
		return fmt.Errorf("note that no consumer runs: %w", err)
	}
	return nil
}

// end notes that the run ended in order.
func (c *Consumer) end(ctx context.Context) error {
	return c.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_consumers SET running = 0 WHERE name = ?`, c.opts.Name)
		return err
	})
}

// startPosition is the cursor of a consumer that begins there.
func startPosition(ctx context.Context, tx *store.Tx, s Start) (int64, error) {
	pruned, head, err := bounds(ctx, tx)
	if err != nil {
		return 0, err
	}
	switch s.kind {
	case startNow:
		return head, nil
	case startAt:
		return s.position, checkPosition(s.position, pruned, head)
	default:
		return pruned, nil
	}
}

// bounds are the lowest and the highest position a cursor can have.
func bounds(ctx context.Context, q store.Querier) (pruned, head int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT pruned_through, max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0))
		FROM outlog_meta`).Scan(&pruned, &head)
	return pruned, head, err
}

func checkPosition(position, pruned, head int64) error {
	switch {
	case position < pruned:
		return fmt.Errorf("%w: %d; the first position still held is %d, so %d is the lowest to start after", ErrPruned, position, pruned+1, pruned)
	case position > head:
		return invalid("position", position, fmt.Sprintf("at most the log's head, %d", head))
	}
	return nil
}

// checkHorizon refuses a cursor whose next events may have been pruned.
func checkHorizon(ctx context.Context, tx *store.Tx, position int64) error {
	pruned, head, err := bounds(ctx, tx)
	if err != nil || position >= pruned {
		return err
	}
	return checkPosition(position, pruned, head)
}

// Late tells every consumer of an event that was put into the log below others,
// in the transaction that does; only a mirror's log takes such events. For a
// consumer that is past it the event is parked, due at once: it is applied then,
// after later ones of its aggregate perhaps, as it came on the stream. A consumer
// that is not yet there may hold rows that were read without it: its batch does
// not commit, as after a reset, and it reads again.
//
// For package mirror of this module.
func Late(ctx context.Context, tx *store.Tx, r *outbox.Record) error {
	names, err := store.All(ctx, tx, func(rows *sql.Rows, name *string) error { return rows.Scan(name) }, `SELECT name FROM outlog_consumers
		WHERE start_position < ?1 AND position >= ?1 AND `+Takes("?2", "types")+`
		  AND NOT EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = name AND event_id = ?3)`, r.Position, r.Type, r.EventID)
	for _, name := range names {
		if err == nil {
			err = parked.Queue{Consumer: name}.Park(ctx, tx, r, parked.Wait{State: parked.Retrying, Reason: "it came late on the stream"})
		}
	}
	if err == nil {
		_, err = tx.ExecContext(ctx, `UPDATE outlog_consumers SET unordered_through = max(unordered_through, position) WHERE start_position < ?1 AND position >= ?1`, r.Position)
	}
	if err != nil {
		return fmt.Errorf("tell consumers of a late event: %w", err)
	}
	return nil
}

// Names returns the consumers that have run on this database, by name.
//
// For packages internal/cli, internal/retention and internal/run of this module.
func Names(ctx context.Context, db *sql.DB) (names []string, err error) {
	names, err = store.All(ctx, db, func(rows *sql.Rows, name *string) error { return rows.Scan(name) }, `SELECT name FROM outlog_consumers ORDER BY name`)
	if err != nil {
		return nil, fmt.Errorf("list consumers: %w", err)
	}
	return names, nil
}
