// Package parked owns the table of parked events (outlog_parked) and their history
// (outlog_attempts). Consumers, the relay and operators' commands change both only through it.
//
// # Model
//
// A Queue holds the parked events of one consumer, or of a relay. The events of an aggregate stay in
// log order: the first one is scheduled, running or dead, and the others are blocked behind it.
//
//	Park ──► retrying ──MarkRunning──► running ──Complete──► deleted; the next event is due
//	            ▲  ▲                      │  └──Fail──► retrying, or dead
//	            │  └──────Requeue─────────┘
//	            └── Redrive ── dead ── Discard ──► deleted; the next event is due
//
// With SkipDead, a dead event blocks nothing. Neither does an event that is set aside; see
// set_aside.go.
//
// # Cost
//
// An aggregate may have thousands of parked events. A statement that runs once per event reads only
// a few of them (TestDeepLine). A function that reads more says so. In the SQL, a + before a column
// keeps SQLite from choosing an index on that column.
package parked

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"outlog/internal/base/retry"
	"outlog/outbox"
	"outlog/store"
)

// The consumer names of events that a relay has parked: the one to the stream, and the one
// to headquarters. They are reserved.
const (
	Relay    = "relay"
	Upstream = "relay:upstream"
)

// IsRelay reports whether a name belongs to a relay, and not to a consumer.
func IsRelay(name string) bool { return name == Relay || name == Upstream }

// IsConsumerName reports whether a consumer may have this name: people can read it, and tell it
// from the relay.
func IsConsumerName(name string) bool {
	n := utf8.RuneCountInString(name)
	return n >= 1 && n <= 64 && !IsRelay(name) && utf8.ValidString(name) && !strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
}

// Queue is the parked events of one consumer, or of the relay.
type Queue struct {
	Consumer     string
	SkipDead     bool // a dead event does not block the later ones of its aggregate
	OutOfProcess bool // its handlers cannot end the process: there are no suspects
	// DueBy, unless it is zero, stops the clock for due events: those that are released or put
	// back are due by then, and those that fail later are not.
	DueBy time.Time
	// Types, unless it is empty, is a JSON array: only events of these types count as due, or with
	// Except only the others. A Pair in it reverses that for its events. A consumer with both kinds of
	// routes has a queue for each.
	Types        string
	ExcludeTypes bool
}

// dueCutoff returns the time by which events count as due.
func (q Queue) dueCutoff(now time.Time) time.Time {
	if !q.DueBy.IsZero() && now.After(q.DueBy) {
		return q.DueBy
	}
	return now
}

// The states of a parked event.
const (
	Retrying = "retrying" // due at a time: it failed, or was blocked before
	Delayed  = "delayed"  // due at a time for another reason, or at the next start (Forever)
	Running  = "running"  // it is claimed: its call is in flight or queued, or was when the process died
	Blocked  = "blocked"  // an earlier event of its aggregate is parked
	Dead     = "dead"     // waits for a person
)

// UntilRestart is the delay of an event that is due at the next start only.
const UntilRestart time.Duration = -1

// LoadQueue returns a consumer's queue as it is stored, for callers that do not run it.
func LoadQueue(ctx context.Context, q store.Querier, consumer string) (Queue, error) {
	var skip bool
	_, err := store.Found(q.QueryRowContext(ctx, `SELECT on_dead = 'skip' FROM outlog_consumers WHERE name = ?`, consumer), &skip)
	return Queue{Consumer: consumer, SkipDead: skip}, err
}

// Wait is why and for how long an event is set aside without a failed attempt.
type Wait struct {
	State  string
	For    time.Duration // 0: due now; Forever
	Reason string
	Cause  Cause // Later, Outage, or none
}

// Cause says what has set the time of a parked event. One that waits only for its turn or its not_before has none.
type Cause string

// The causes.
const (
	Failed    Cause = "failed"    // it failed, and waits out its own back-off
	Outage    Cause = "outage"    // it failed while the whole consumer did, and waits only for that to end
	Throttled Cause = "throttled" // it failed, and the receiver or handler named the time of the retry
	Later     Cause = "later"     // its handler postponed it, which is no failure
)

// Park sets an event aside. One that is parked already stays as it is.
func (q Queue) Park(ctx context.Context, tx *store.Tx, event *outbox.Record, wait Wait) error {
	return q.insert(ctx, tx, event, wait, `DO NOTHING`)
}

// ParkRange is Park for all events of the log at positions first to last, in one statement.
//
// OR FAIL spares SQLite a copy of each page that a statement for many rows changes. The store
// undoes a failed callback anyway.
func (q Queue) ParkRange(ctx context.Context, tx *store.Tx, first, last int64, wait Wait) error {
	_, err := tx.ExecContext(ctx, `INSERT OR FAIL INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state,
			next_attempt_at, delay_us, last_error, parked_at)
		SELECT ?, event_id, position, aggregate_type, aggregate_id, ?, ?, ?, ?, ? FROM outbox WHERE position BETWEEN ? AND ? ON CONFLICT DO NOTHING`,
		q.Consumer, wait.State, dueAt(tx.Now(), wait.For), max(wait.For, 0).Microseconds(), retry.Shorten(wait.Reason), tx.Now().UnixMicro(), first, last)
	return err
}

// Postpone is like Park, but also updates the state, due time and reason of an event that is parked
// already. The event keeps its attempts. With the cause Later, it no longer counts as failing.
func (q Queue) Postpone(ctx context.Context, tx *store.Tx, event *outbox.Record, wait Wait) error {
	return q.insert(ctx, tx, event, wait, `(consumer, event_id) DO UPDATE SET state = excluded.state, next_attempt_at = excluded.next_attempt_at,
			delay_us = excluded.delay_us, last_error = excluded.last_error, alone = 0,
			cause = iif(excluded.cause = '', cause, excluded.cause), failing_since = iif(excluded.cause = 'later', 0, failing_since)`)
}

func (q Queue) insert(ctx context.Context, tx *store.Tx, event *outbox.Record, wait Wait, conflict string) error {
	now := tx.Now()
	_, err := tx.ExecContext(ctx, `INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state,
			next_attempt_at, delay_us, last_error, parked_at, cause) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT `+conflict,
		q.Consumer, event.EventID, event.Position, event.AggregateType, event.AggregateID, wait.State,
		dueAt(now, wait.For), max(wait.For, 0).Microseconds(), retry.Shorten(wait.Reason), now.UnixMicro(), string(wait.Cause))
	return err
}

// dueAt returns the value of next_attempt_at for a delay.
func dueAt(now time.Time, delay time.Duration) any {
	if delay == UntilRestart {
		return nil
	}
	return now.Add(delay).UnixMicro()
}

// Failure describes a failed call of a handler or a failed request.
type Failure struct {
	Attempt    int           // It starts at 1.
	Uncounted  bool          // The failure uses no attempt, and is not added to the history.
	Dead       bool          // No further attempt follows.
	RetryDelay time.Duration // It may be UntilRestart.
	Cause      Cause         // It defaults to Failed.

	Error       string
	Stack       string // It is set after a panic.
	Status      int    // It is the HTTP or exit status, or 0.
	Request     string // It says where the request went.
	Group       string // If set, it replaces Error in the fingerprint.
	HasResponse bool   // The lines of Error after the first are the receiver's response.
	Duration    time.Duration
}

// fingerprints returns the fingerprint of a failure whose stored error is text. It also returns the
// fingerprint that earlier versions computed, which ignores the response.
func (f Failure) fingerprints(text string) (current, former string) {
	former = retry.Fingerprint(f.Status, cmp.Or(f.Group, text))
	if f.Group != "" || !f.HasResponse {
		return former, former
	}
	return responseFingerprint(f.Status, text), former
}

// Fail parks an event after a failure. If the failure uses an attempt, Fail adds it to the history.
func (q Queue) Fail(ctx context.Context, tx *store.Tx, event *outbox.Record, f Failure) error {
	now, text := tx.Now(), retry.Shorten(f.Error)
	state := Retrying
	cause := cmp.Or(f.Cause, Failed)
	since := now.UnixMicro()
	attempts := f.Attempt
	if f.Dead {
		state = Dead
		cause = ""
		since = 0
	} else if f.RetryDelay == UntilRestart {
		state = Delayed
	}
	if f.Uncounted {
		attempts--
	}
	fingerprint, former := f.fingerprints(text)
	if _, err := tx.ExecContext(ctx, upsertFailed, q.Consumer, event.EventID, event.Position, event.AggregateType, event.AggregateID, state, attempts,
		dueAt(now, f.RetryDelay), max(f.RetryDelay, 0).Microseconds(), text, fingerprint, now.UnixMicro(),
		since, string(cause), f.Status, f.Duration.Microseconds(), former); err != nil {
		return err
	}
	if !f.Uncounted {
		if _, err := tx.ExecContext(ctx, `INSERT INTO outlog_attempts (consumer, event_id, position, attempt, outcome, error, stack, at, status, duration_us, request)
			VALUES (?, ?, ?, ?, 'failed', ?, ?, ?, ?, ?, ?)`, q.Consumer, event.EventID, event.Position, f.Attempt, text, retry.Shorten(f.Stack),
			now.UnixMicro(), f.Status, f.Duration.Microseconds(), f.Request); err != nil {
			return err
		}
	}
	if !q.SkipDead {
		return nil
	}
	_, err := q.UnblockNext(ctx, tx, event.Aggregate()) // a dead event blocks no others, and an event redriven meanwhile waited for this one
	return err
}

// upsertFailed moves parked_at to the first failure, because until then the event only waited.
//
// An event with a response and the former fingerprint (?17) was parked by an earlier version. It keeps that
// fingerprint as long as that version would have, because an operator may have noted it.
const upsertFailed = `INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, attempts, next_attempt_at, delay_us,
		last_error, fingerprint, failed_at, parked_at, failing_since, cause, status, duration_us)
	VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?12, ?13, ?14, ?15, ?16)
	ON CONFLICT (consumer, event_id) DO UPDATE SET state = ?6, attempts = ?7, next_attempt_at = ?8, delay_us = ?9, last_error = ?10,
		fingerprint = iif(fingerprint = ?17 AND instr(last_error, char(10)) > 0, ?17, ?11),
		failed_at = ?12, cause = ?14, status = ?15, duration_us = ?16, deaths = 0, alone = 0,
		parked_at = iif(attempts = 0 AND failing_since = 0, ?12, parked_at), failing_since = iif(failing_since = 0 OR ?13 = 0, ?13, failing_since)`

// MarkRunning marks a parked event as running, a suspect as running alone.
func (q Queue) MarkRunning(ctx context.Context, tx *store.Tx, eventID string, isolated bool) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET state = 'running', alone = ?, started_at = ? WHERE consumer = ? AND event_id = ?`,
		isolated, tx.Now().UnixMicro(), q.Consumer, eventID)
	return err
}

// ErrNotRunning is returned for an event that should be running and is not: it was reset,
// removed or taken over.
var ErrNotRunning = errors.New("event is not running")

// Requeue makes a running event due now. The event keeps its attempts and its last error. Requeue
// returns ErrNotRunning for any other event.
func (q Queue) Requeue(ctx context.Context, tx *store.Tx, eventID string) error {
	var a outbox.Aggregate
	found, err := store.Found(tx.QueryRowContext(ctx, `UPDATE outlog_parked SET state = 'retrying', next_attempt_at = ?, delay_us = 0, alone = 0
		WHERE consumer = ? AND event_id = ? AND state = 'running' RETURNING aggregate_type, aggregate_id`,
		q.dueCutoff(tx.Now()).UnixMicro(), q.Consumer, eventID), &a.Type, &a.ID)
	if !found {
		return cmp.Or(err, ErrNotRunning)
	}
	_, err = q.UnblockNext(ctx, tx, a)
	return err
}
