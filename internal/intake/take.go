package intake

import (
	"context"
	"errors"
	"fmt"

	"github.com/oklog/ulid/v2"

	"outlog/outbox"
	"outlog/store"
)

// taken counts what a transaction did.
type taken struct{ events, known, held int64 }

// take puts rows into the log and remembers the place after them, in one
// transaction. A power cut takes back both, so the transaction need not wait for
// the disk; rows are removed from the source only after it has confirmed.
func (in *Intake) take(ctx context.Context, b Batch) error {
	var place Place // none for an empty source
	if len(b.Rows) > 0 {
		place = b.Rows[len(b.Rows)-1].Place
	}
	var t taken
	err := in.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		t = taken{}
		held, err := anyHeld(ctx, tx)
		if err != nil {
			return err
		}
		for i := range b.Rows {
			if err := in.takeRow(ctx, tx, &b.Rows[i], &held, &t); err != nil {
				return fmt.Errorf("row %d: %w", b.Rows[i].Number, err)
			}
		}
		return in.store(ctx, tx, place)
	})
	if err != nil {
		return fmt.Errorf("take rows in: %w", err)
	}
	in.place = place
	in.update(func(s *Status) {
		s.Number, s.Last = place.Number, b.Last
		s.Taken += t.events
		s.Known += t.known
	})
	if t.held > 0 || in.Status().Held > 0 {
		return in.countHeld(ctx)
	}
	return nil
}

// takeRow makes an event of a row, unless it has come in before. held says whether
// any row is held, and is set when this one is.
func (in *Intake) takeRow(ctx context.Context, tx *store.Tx, r *Row, held *bool, t *taken) error {
	id := eventID(r.Key, r.CreatedAt)
	isNew, err := learn(ctx, tx, id)
	if err != nil || !isNew {
		t.known++
		return err
	}
	if *held {
		waits, err := isBlocked(ctx, tx, r)
		if err != nil {
			return err
		}
		if waits {
			t.held++
			return in.hold(ctx, tx, id, r, "blocked", "")
		}
	}
	reason, err := in.append(ctx, tx, id, r)
	switch {
	case err != nil:
		return err
	case reason != "":
		*held = true
		t.held++
		in.opts.Logger.Warn("a row cannot be an event; later ones of its aggregate wait; `outlog intake list` says why", "number", r.Number, "event_id", id.String())
		return in.hold(ctx, tx, id, r, "dead", reason)
	}
	t.events++
	return nil
}

// append puts a row's event into the log. reason says why it cannot be one.
func (in *Intake) append(ctx context.Context, tx *store.Tx, id ulid.ULID, r *Row) (reason string, err error) {
	if r.Invalid != "" {
		return r.Invalid, nil
	}
	e := outbox.Received{Event: r.Event, CreatedAt: r.CreatedAt}
	e.ID = id.String()
	receipt, err := in.log.Receive(ctx, tx, e)
	invalid, isInvalid := errors.AsType[*outbox.InvalidEventError](err)
	switch {
	case isInvalid: // only the cause, without the log's wrapping
		return invalid.Error(), nil
	case errors.Is(err, outbox.ErrInvalidEvent), errors.Is(err, outbox.ErrUnknownVersion):
		return err.Error(), nil
	case err == nil && receipt.Differs:
		return "the log has another event with this id", nil
	}
	return "", err
}

// learn records an event as known, and reports whether it was new.
func learn(ctx context.Context, tx *store.Tx, id ulid.ULID) (isNew bool, err error) {
	n, err := store.Affected(tx.ExecContext(ctx, `INSERT INTO intake_known (event_id) VALUES (?) ON CONFLICT DO NOTHING`, id[:]))
	return n == 1, err
}

// store remembers the last row taken.
func (in *Intake) store(ctx context.Context, tx *store.Tx, p Place) error {
	_, err := tx.ExecContext(ctx, `INSERT INTO intake_sources (name, number, key, updated_at) VALUES (?, ?, ?, ?)
		ON CONFLICT (name) DO UPDATE SET number = excluded.number, key = excluded.key, updated_at = excluded.updated_at`,
		in.source.Name(), p.Number, p.Key, tx.Now().UnixMicro())
	return err
}
