// Package parked owns the events that were set aside (outlog_parked) and their history
// (outlog_attempts). Consumers, the relay and the operator's commands change both tables
// through it only.
//
// # Model
//
// A Queue is the parked events of one consumer, or of the relay. Per aggregate they
// form a line, in log order: the first is due at some time, is under way, or is dead;
// those after it are blocked until it leaves.
//
//	Park ──► retrying ──Due, Start──► running ──Done──► gone, the next one is due
//	            ▲  ▲                     │  └──Fail──► retrying, or dead
//	            │  └─────PutBack─────────┘
//	            └── Redrive ── dead ── Discard ──► gone, the next one is due
//
// With SkipDead a dead event leaves its place in the line, and the next one is due.
//
// # Cost
//
// A line may hold thousands of events. No statement that runs once per event reads
// more than a few rows of it (TestDeepLine); what reads more says so.
package parked

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"outlog/internal/retry"
	"outlog/outbox"
	"outlog/store"
)

// The consumer names of events that a relay has parked: the one to the stream, and the one
// to headquarters. They are reserved.
const (
	Relay    = "relay"
	Upstream = "relay:upstream"
)

// IsRelay reports whether a queue holds what the relay could not send, to the stream or to
// headquarters, and not a consumer's events.
func IsRelay(name string) bool { return name == Relay || name == Upstream }

// IsConsumer reports whether a consumer may have this name: people can read it, and tell it
// from the relay.
func IsConsumer(name string) bool {
	n := utf8.RuneCountInString(name)
	return n >= 1 && n <= 64 && !IsRelay(name) && utf8.ValidString(name) && !strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
}

// Queue is the parked events of one consumer, or of the relay.
type Queue struct {
	Consumer string
	SkipDead bool // a dead event does not block the later ones of its aggregate
	Trusted  bool // its handlers cannot end the process: there are no suspects
}

// The states of a parked event.
const (
	Retrying = "retrying" // due at a time: it failed, or was blocked before
	Delayed  = "delayed"  // due at a time for another reason, or at the next start (Forever)
	Running  = "running"  // its handler is at work, or was when the process died
	Blocked  = "blocked"  // an earlier event of its aggregate is parked
	Dead     = "dead"     // waits for a person
)

// Forever is the delay of an event that is due at the next start only.
const Forever time.Duration = -1

// Of returns a consumer's queue as it is stored, for callers that do not run it.
func Of(ctx context.Context, q store.Querier, consumer string) (Queue, error) {
	var skip bool
	_, err := store.Found(q.QueryRowContext(ctx, `SELECT on_dead = 'skip' FROM outlog_consumers WHERE name = ?`, consumer), &skip)
	return Queue{Consumer: consumer, SkipDead: skip}, err
}

// Wait is why and for how long an event is set aside without a failed attempt.
type Wait struct {
	State  string
	For    time.Duration // 0: due now; Forever
	Reason string
}

// Park sets an event aside. One that is parked already stays as it is.
func (q Queue) Park(ctx context.Context, tx *store.Tx, r *outbox.Record, w Wait) error {
	return q.insert(ctx, tx, r, w, `DO NOTHING`)
}

// Postpone is Park, and gives an event that is parked already its new state, time and
// reason. Its attempts stay.
func (q Queue) Postpone(ctx context.Context, tx *store.Tx, r *outbox.Record, w Wait) error {
	return q.insert(ctx, tx, r, w, `(consumer, event_id) DO UPDATE SET state = excluded.state, next_attempt_at = excluded.next_attempt_at,
			delay_us = excluded.delay_us, last_error = excluded.last_error, alone = 0`)
}

func (q Queue) insert(ctx context.Context, tx *store.Tx, r *outbox.Record, w Wait, conflict string) error {
	now := tx.Now()
	var due any
	if w.For != Forever {
		due = now.Add(w.For).UnixMicro()
	}
	_, err := tx.ExecContext(ctx, `INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state,
			next_attempt_at, delay_us, last_error, parked_at) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT `+conflict,
		q.Consumer, r.EventID, r.Position, r.AggregateType, r.AggregateID, w.State,
		due, max(w.For, 0).Microseconds(), retry.Shorten(w.Reason), now.UnixMicro())
	return err
}

// Failure is a failed attempt.
type Failure struct {
	Attempt int           // which, from 1
	Dead    bool          // there is no further one
	Retry   time.Duration // until the next one
	Error   string
	Stack   string // of a panic
}

// Fail parks an event after a failed attempt and adds that to its history.
func (q Queue) Fail(ctx context.Context, tx *store.Tx, r *outbox.Record, f Failure) error {
	state, now, text := Retrying, tx.Now(), retry.Shorten(f.Error)
	if f.Dead {
		state = Dead
	}
	if _, err := tx.ExecContext(ctx, `INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state,
			attempts, next_attempt_at, delay_us, last_error, fingerprint, failed_at, parked_at) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?12)
		ON CONFLICT (consumer, event_id) DO UPDATE SET state = excluded.state, attempts = excluded.attempts, next_attempt_at = excluded.next_attempt_at,
			delay_us = excluded.delay_us, last_error = excluded.last_error, fingerprint = excluded.fingerprint, failed_at = excluded.failed_at, deaths = 0, alone = 0,
			parked_at = CASE outlog_parked.attempts WHEN 0 THEN excluded.parked_at ELSE outlog_parked.parked_at END`, // until now it only waited
		q.Consumer, r.EventID, r.Position, r.AggregateType, r.AggregateID, state, f.Attempt,
		now.Add(f.Retry).UnixMicro(), f.Retry.Microseconds(), text, retry.Fingerprint(text), now.UnixMicro()); err != nil {
		return err
	}
	err := q.note(ctx, tx, r, f.Attempt, "failed", text, retry.Shorten(f.Stack), nil)
	if err == nil && q.SkipDead { // a dead one blocks no others, and one redriven meanwhile waited for this
		_, err = q.Next(ctx, tx, r.Aggregate())
	}
	return err
}

// Start marks a parked event as running, a suspect as running alone.
func (q Queue) Start(ctx context.Context, tx *store.Tx, eventID string, alone bool) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET state = 'running', alone = ? WHERE consumer = ? AND event_id = ?`, alone, q.Consumer, eventID)
	return err
}

// ErrNotRunning is returned for an event that should be running and is not: it was reset,
// removed or taken over.
var ErrNotRunning = errors.New("event is not running")

// PutBack makes a running event due now, with no attempt counted. An earlier event of
// its aggregate, redriven meanwhile, may have waited for it. Errors: ErrNotRunning.
func (q Queue) PutBack(ctx context.Context, tx *store.Tx, eventID, reason string) error {
	var a outbox.Aggregate
	found, err := store.Found(tx.QueryRowContext(ctx, `UPDATE outlog_parked SET state = 'retrying', next_attempt_at = ?, delay_us = 0, last_error = ?, alone = 0
		WHERE consumer = ? AND event_id = ? AND state = 'running' RETURNING aggregate_type, aggregate_id`,
		tx.Now().UnixMicro(), retry.Shorten(reason), q.Consumer, eventID), &a.Type, &a.ID)
	if !found {
		return cmp.Or(err, ErrNotRunning)
	}
	_, err = q.Next(ctx, tx, a)
	return err
}
