package admin

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"outlog/consumer"
	"outlog/internal/parked"
	"outlog/internal/platform"
	"outlog/outbox"
	"outlog/store"
)

// Selector selects dead letters. Set exactly one of EventID, Fingerprint, Consumer
// and All, except that Consumer may also narrow the first two.
type Selector struct {
	EventID     string
	Fingerprint string
	Consumer    string
	All         bool
}

// Check returns ErrSelector for an empty or ambiguous selector.
func (s Selector) Check() error {
	n := 0
	for _, given := range []bool{s.EventID != "", s.Fingerprint != "", s.All, s.Consumer != "" && s.EventID == "" && s.Fingerprint == ""} {
		if given {
			n++
		}
	}
	if n != 1 {
		return ErrSelector
	}
	return nil
}

// deadKey identifies a selected dead letter, which may no longer be dead.
type deadKey struct{ consumer, eventID string }

// deadChunk is how many dead letters one transaction deals with, so that a
// hundred thousand of them do not hold up the writer.
const deadChunk = 200

// eachDead calls fn for the selected dead letters, in order, deadChunk of them per
// transaction, and returns for how many it reported true. After an error, the count
// says how many were done.
func eachDead(ctx context.Context, db *store.DB, s Selector, fn func(*store.Tx, parked.Queue, string) (bool, error)) (done int, err error) {
	if err := s.Check(); err != nil {
		return 0, err
	}
	keys, err := s.keys(ctx, db.Reader())
	if err != nil {
		return 0, err
	}
	defer platform.AskOwner(db.Path())()
	for len(keys) > 0 {
		chunk := keys[:min(deadChunk, len(keys))]
		keys = keys[len(chunk):]
		var n int
		err := db.Update(ctx, func(tx *store.Tx) error {
			n = 0
			for _, k := range chunk {
				q, err := parked.Of(ctx, tx, k.consumer)
				did := false
				if err == nil {
					did, err = fn(tx, q, k.eventID)
				}
				if err != nil {
					return fmt.Errorf("event %s at %s: %w", k.eventID, k.consumer, err)
				}
				if did {
					n++
				}
			}
			return nil
		})
		if err != nil {
			return done, err
		}
		done += n
	}
	return done, nil
}

// keys reads the selected dead letters. An event that was never parked, and a consumer that
// never ran, are errors; one that is not dead (any more) is not.
func (s Selector) keys(ctx context.Context, q store.Querier) ([]deadKey, error) {
	keys, err := store.All(ctx, q, func(rows *sql.Rows, k *deadKey) error {
		return rows.Scan(&k.consumer, &k.eventID)
	}, `SELECT consumer, event_id FROM outlog_parked WHERE state = 'dead'
		AND (?1 = '' OR event_id = ?1) AND (?2 = '' OR fingerprint = ?2) AND (?3 = '' OR consumer = ?3) ORDER BY consumer, position`,
		s.EventID, s.Fingerprint, s.Consumer)
	if err == nil && len(keys) == 0 {
		err = checkPlace(ctx, q, s.Consumer)
	}
	if err != nil || len(keys) > 0 || s.EventID == "" {
		return keys, err
	}
	var known bool
	err = q.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM (SELECT name FROM outlog_consumers UNION ALL VALUES ('relay'), ('relay:upstream')) c
			LEFT JOIN outlog_parked k ON k.consumer = c.name AND k.event_id = ?1
			LEFT JOIN outlog_attempts h ON h.consumer = c.name AND h.event_id = ?1
			WHERE k.event_id IS NOT NULL OR h.event_id IS NOT NULL)`, s.EventID).Scan(&known)
	if err == nil && !known {
		err = fmt.Errorf("%w: %s; `outlog dead list` shows them", ErrNotFound, s.EventID)
	}
	return nil, err
}

// Redrive gives dead letters another chance: they are due now, with no attempt counted, and
// earlier attempts stay in their history. A dead letter still waits for earlier parked events
// of its aggregate. It returns how many there were; repeated or run twice at the same time,
// each counts once.
//
// A running consumer takes them up within consumer.Options.Poll. The reason may be "".
//
// Errors: ErrSelector, ErrNotFound, ErrNoReason for one that is too long,
// consumer.ErrUnknown, or the store's.
func Redrive(ctx context.Context, db *store.DB, s Selector, reason string) (int, error) {
	return redrive(ctx, db, s, reason, nil)
}

func redrive(ctx context.Context, db *store.DB, s Selector, reason string, payload []byte) (int, error) {
	if len(reason) > MaxReasonBytes {
		return 0, ErrNoReason
	}
	n, err := eachDead(ctx, db, s, func(tx *store.Tx, q parked.Queue, id string) (bool, error) {
		return q.Redrive(ctx, tx, id, reason, payload)
	})
	if err != nil {
		return n, fmt.Errorf("redrive: %w", err)
	}
	return n, nil
}

// Correct redrives one dead letter with a corrected payload. The consumer gets that one
// from now on, also after a reset; the log, the stream and other consumers keep the
// event as it was appended. It reports false when the event is not dead there.
//
// consumer may be "" if the event is dead at one consumer only.
//
// Errors: ErrCorrect, outbox.ErrInvalidEvent for a payload that the event could not have
// been appended with, and those of Redrive.
func Correct(ctx context.Context, db *store.DB, eventID, consumer string, payload []byte, reason string) (bool, error) {
	if consumer == "" {
		names, err := DeadAt(ctx, db, eventID, "")
		if err != nil {
			return false, err
		}
		if len(names) > 1 {
			return false, fmt.Errorf("%w: the event is dead at %s; name one of them", ErrCorrect, strings.Join(names, ", "))
		}
		consumer = strings.Join(names, "")
	}
	if parked.IsRelay(consumer) {
		return false, fmt.Errorf("%w: the stream carries events as they were appended; append another event instead", ErrCorrect)
	}
	r, err := outbox.GetFrom(ctx, db.Reader(), eventID)
	if err == nil {
		err = r.CheckPayload(payload)
	}
	if err != nil {
		return false, fmt.Errorf("correct %s: %w", eventID, err)
	}
	n, err := redrive(ctx, db, Selector{EventID: eventID, Consumer: consumer}, reason, append([]byte{}, payload...)) // nil would be none
	return n == 1, err
}

// DeadAt returns the consumers at which an event is dead, or at which events with a
// given error are. Pass one of the two and leave the other empty.
func DeadAt(ctx context.Context, db *store.DB, eventID, fingerprint string) ([]string, error) {
	return store.All(ctx, db.Reader(), func(rows *sql.Rows, name *string) error { return rows.Scan(name) },
		`SELECT DISTINCT consumer FROM outlog_parked WHERE state = 'dead' AND (?1 = '' OR event_id = ?1) AND (?2 = '' OR fingerprint = ?2) ORDER BY consumer`,
		eventID, fingerprint)
}

// MaxReasonBytes bounds the reason of an action.
const MaxReasonBytes = 1000

// Discard drops dead letters permanently: the event is never applied by that
// consumer, the reason stays in its history, and the next event of its aggregate
// goes on. Only a reset of the consumer brings it back, unless that keeps discarded
// events. It returns how many there were, each counted once.
//
// Errors: ErrNoReason, ErrSelector, ErrNotFound, consumer.ErrUnknown, or the
// store's.
func Discard(ctx context.Context, db *store.DB, s Selector, reason string) (int, error) {
	if reason = strings.TrimSpace(reason); reason == "" || len(reason) > MaxReasonBytes {
		return 0, ErrNoReason
	}
	n, err := eachDead(ctx, db, s, func(tx *store.Tx, q parked.Queue, id string) (bool, error) { return q.Discard(ctx, tx, id, reason) })
	if err != nil {
		return n, fmt.Errorf("discard: %w", err)
	}
	return n, nil
}

func unknown(name string) error {
	return fmt.Errorf("%w: %s; `outlog consumers list` shows them", consumer.ErrUnknown, name)
}
