package intake

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/retry"
	"outlog/store"
)

// Held is a row that is not in the log.
type Held struct {
	EventID       string    `json:"event_id"`
	Source        string    `json:"source"`
	Number        int64     `json:"number"` // of the row in its source
	AggregateType string    `json:"aggregate_type"`
	AggregateID   string    `json:"aggregate_id"`
	Type          string    `json:"type"`
	State         string    `json:"state"` // dead, blocked, retrying or discarded
	Reason        string    `json:"reason"`
	HeldAt        time.Time `json:"held_at"`
	Waiting       int64     `json:"waiting"` // later rows of its aggregate
}

// ListHeld returns the dead rows and those that are tried again, in the order in which
// they were read, at most limit of them (0: all).
func ListHeld(ctx context.Context, db *store.DB, limit int) ([]Held, error) {
	if limit <= 0 {
		limit = -1
	}
	return readHeld(ctx, db, `state IN ('dead', 'retrying') ORDER BY id LIMIT ?`, limit)
}

// FindHeld returns the first held row with an event id or an aggregate id, alone or as TYPE/ID.
func FindHeld(ctx context.Context, db *store.DB, id string) (h Held, found bool, err error) {
	list, err := readHeld(ctx, db, `state <> 'discarded' AND (event_id = upper(?1) OR ?1 IN (aggregate_id, aggregate_type || '/' || aggregate_id)) ORDER BY id LIMIT 1`, id)
	if len(list) == 0 {
		return h, false, err
	}
	return list[0], true, nil
}

func readHeld(ctx context.Context, db *store.DB, where string, arg any) ([]Held, error) {
	list, err := store.All(ctx, db.Reader(), func(rows *sql.Rows, h *Held) error {
		var at int64
		err := rows.Scan(&h.EventID, &h.Source, &h.Number, &h.AggregateType, &h.AggregateID, &h.Type, &h.State, &h.Reason, &at, &h.Waiting)
		h.HeldAt = time.UnixMicro(at).UTC()
		return err
	}, `SELECT event_id, source, number, aggregate_type, aggregate_id, type, state, reason, held_at,
			(SELECT count(*) FROM intake_held b WHERE b.aggregate_type = h.aggregate_type AND b.aggregate_id = h.aggregate_id AND b.state = 'blocked' AND b.id > h.id)
		FROM intake_held h WHERE `+where, arg)
	if err != nil {
		return nil, fmt.Errorf("list held rows: %w", err)
	}
	return list, nil
}

// Redrive asks the running intake to try a dead row again ("" for all of them),
// with the content that it then has in the source: the application may have
// corrected it. It returns how many there were. Errors: ErrNotHeld, or the store's.
func Redrive(ctx context.Context, db *store.DB, eventID string) (int64, error) {
	return decide(ctx, db, eventID, `UPDATE intake_held SET state = 'retrying' WHERE state = 'dead' AND (?1 = '' OR event_id = ?1)`)
}

// MaxReasonBytes bounds the reason of a discard.
const MaxReasonBytes = 1000

// Discard drops a dead row permanently ("" for all of them): it never becomes an
// event, and the next row of its aggregate goes on once the intake runs. It returns
// how many there were. Errors: ErrNoReason, ErrNotHeld, or the store's.
func Discard(ctx context.Context, db *store.DB, eventID, reason string) (int64, error) {
	if reason = strings.TrimSpace(reason); reason == "" || len(reason) > MaxReasonBytes {
		return 0, ErrNoReason
	}
	return decide(ctx, db, eventID, `UPDATE intake_held SET state = 'discarded', reason = ?2 WHERE state = 'dead' AND (?1 = '' OR event_id = ?1)`, reason)
}

func decide(ctx context.Context, db *store.DB, eventID, query string, args ...any) (n int64, err error) {
	err = db.Update(ctx, func(tx *store.Tx) error {
		n, err = store.Affected(tx.ExecContext(ctx, query, append([]any{eventID}, args...)...))
		return err
	})
	if err == nil && n == 0 && eventID != "" {
		err = fmt.Errorf("%w: %s", ErrNotHeld, eventID)
	}
	return n, err
}

// hold keeps a row that is not in the log.
func (in *Intake) hold(ctx context.Context, tx *store.Tx, id ulid.ULID, r *Row, state, reason string) error {
	row, err := json.Marshal(r)
	if err != nil {
		return err
	}
	text := func(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
	_, err = tx.ExecContext(ctx, `INSERT INTO intake_held (event_id, source, number, key, aggregate_type, aggregate_id, type, row, state, reason, held_at)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)`, id.String(), in.source.Name(), r.Number, r.Key,
		text(r.Event.AggregateType), text(r.Event.AggregateID), text(r.Event.Type), row, state, retry.Shorten(reason), tx.Now().UnixMicro())
	return err
}

// anyHeld reports whether a row may have to wait.
func anyHeld(ctx context.Context, tx *store.Tx) (any bool, err error) {
	err = tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_held WHERE state <> 'discarded')`).Scan(&any)
	return any, err
}

// isBlocked reports whether an earlier row of a row's aggregate is held. A row that
// names no aggregate waits for none.
func isBlocked(ctx context.Context, tx *store.Tx, r *Row) (is bool, err error) {
	if r.Event.AggregateType == "" || r.Event.AggregateID == "" {
		return false, nil
	}
	err = tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_held WHERE aggregate_type = ? AND aggregate_id = ? AND state <> 'discarded')`,
		r.Event.AggregateType, r.Event.AggregateID).Scan(&is)
	return is, err
}

// countHeld updates the status.
func (in *Intake) countHeld(ctx context.Context) error {
	var held, dead int64
	err := in.db.Reader().QueryRowContext(ctx, `SELECT count(*), coalesce(sum(state = 'dead'), 0) FROM intake_held WHERE state <> 'discarded'`).Scan(&held, &dead)
	if err == nil {
		in.update(func(s *Status) { s.Held, s.Dead = held, dead })
	}
	return err
}

// retryDue tries the rows of this source that were redriven, and those that are no longer
// blocked.
func (in *Intake) retryDue(ctx context.Context) error {
	for in.Status().Held > 0 {
		h, found, err := in.nextDue(ctx)
		if err != nil || !found {
			return errors.Join(err, in.countHeld(ctx))
		}
		if err := in.retry(ctx, h); err != nil {
			return fmt.Errorf("try row %d again: %w", h.Number, err)
		}
	}
	return nil
}

// heldRow is a held row that may be tried.
type heldRow struct {
	id      int64
	eventID ulid.ULID
	Row
}

// nextDue returns the first row of this source that is to be tried: a person
// asked for it, or no earlier one of its aggregate is held any more.
func (in *Intake) nextDue(ctx context.Context) (h heldRow, found bool, err error) {
	var eventID string
	var row []byte
	found, err = store.Found(in.db.Reader().QueryRowContext(ctx, `SELECT id, event_id, row FROM intake_held h WHERE source = ? AND state IN ('retrying', 'blocked')
		AND NOT EXISTS (SELECT 1 FROM intake_held e WHERE e.aggregate_type = h.aggregate_type AND e.aggregate_id = h.aggregate_id
			AND e.aggregate_type <> '' AND e.aggregate_id <> '' AND e.id < h.id AND e.state <> 'discarded') ORDER BY id LIMIT 1`, in.source.Name()), &h.id, &eventID, &row)
	if err != nil || !found {
		return h, false, err
	}
	if h.eventID, err = ulid.ParseStrict(eventID); err != nil {
		return h, false, err
	}
	return h, true, json.Unmarshal(row, &h.Row)
}

// retry tries a held row again, with its current content in the source. If the source
// no longer has the row, the stored copy is used.
func (in *Intake) retry(ctx context.Context, h heldRow) error {
	now, found, err := in.source.Find(ctx, h.Place)
	if err != nil {
		return err
	}
	if found {
		h.Row = now
	}
	var reason string
	err = in.db.Update(ctx, func(tx *store.Tx) error {
		if reason, err = in.append(ctx, tx, h.eventID, &h.Row); err != nil {
			return err
		}
		if reason != "" {
			_, err = tx.ExecContext(ctx, `UPDATE intake_held SET state = 'dead', reason = ? WHERE id = ?`, retry.Shorten(reason), h.id)
			return err
		}
		_, err = tx.ExecContext(ctx, `DELETE FROM intake_held WHERE id = ?`, h.id)
		return err
	})
	if err == nil && reason == "" {
		in.update(func(s *Status) { s.Taken++ })
	}
	return err
}
