package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// CountLimit caps the counts of events, so that their cost does not grow with a backlog. A count of
// CountLimit+1 means "more than CountLimit".
const CountLimit = 10_000

// Backlog describes the unread and the parked events of a consumer or relay. Call ReadParked to fill
// it, and then ReadLag to add the unread events. The counts of parked events stop at CountLimit+1
// for each state.
type Backlog struct {
	// LagEvents counts the unread events of the types that the consumer subscribes to. LagSeconds
	// is the age of the oldest, or 0 if there is none.
	LagEvents  int64   `json:"lag_events"`
	LagSeconds float64 `json:"lag_seconds"`

	// Parked counts the events that wait for a retry, for their not_before, or for an earlier
	// event. It excludes the Dead events, which wait for an operator.
	Parked int64 `json:"parked"`
	Dead   int64 `json:"dead"`

	// DelaySeconds is the age of the oldest undelivered event; see Delay. ReadLag sets it.
	DelaySeconds float64 `json:"delay_seconds,omitempty"`

	// Due counts the waiting and failing events, except those in AwaitingNotBefore. ReadLag sets it.
	Due int64 `json:"waiting,omitempty"`
	// Waiting counts the events in the state Waiting. ReadLag adds the unread events.
	Waiting int64 `json:"untried,omitempty"`
	// Failing counts the events that have failed and will be retried.
	Failing int64 `json:"failing,omitempty"`

	// OldestFailure is the event that an operator should fix first: the first dead event in the
	// log, or else LongestFailing.
	Oldest *Failed `json:"oldest"`

	// AwaitingNotBefore counts the events that are parked only because of their not_before, and
	// EarliestNotBefore is the first of those times.
	Later     int64      `json:"later,omitempty"`
	LaterFrom *time.Time `json:"later_from,omitempty"`
	// Scheduled counts the events in AwaitingNotBefore that are not due yet. ReadLag sets it.
	Scheduled int64 `json:"-"`
	// BlockedByDelay describes the events that wait behind those in AwaitingNotBefore, or is nil
	// if there are none. ReadBlockedByDelay sets it.
	BehindLater *BehindLater `json:"behind_later,omitempty"`

	// LongestFailing is the event that has been failing the longest, or nil.
	Retried *Failed `json:"-"`
	// TypicalFailing and TypicalDead are a failing and a dead event with the most common error, or
	// nil. They point to LongestFailing and OldestFailure if those events have that error.
	Typical, TypicalDead *Failed `json:"-"`

	// FinishedOrParkedAhead counts such events after the cursor. ReadLag sets it.
	Passed int64 `json:"-"`
}

// WaitingNow counts the waiting events, except those whose not_before is still ahead.
func (b Backlog) WaitingNow() int64 { return max(b.Waiting-b.Scheduled, 0) }

func (b *Backlog) countScheduled(ctx context.Context, q store.Querier, consumer string, now time.Time) error {
	const query = `
		SELECT count(*)
		FROM (SELECT next_attempt_at, state, cause ` + inState + `)
		WHERE ` + parked.AwaitsNotBefore + ` AND next_attempt_at > ?4`

	if b.Later == 0 {
		return nil
	}
	return q.QueryRowContext(ctx, query, consumer, parked.Delayed, CountLimit+1, now.UnixMicro()).Scan(&b.Scheduled)
}

// BehindLater describes the events that wait behind a delayed event of their aggregate.
type BehindLater struct {
	// Events counts the blocked events, up to CountLimit+1.
	Events int64 `json:"events"`

	// Until and EventID describe the blocking event that is due last.
	Until   time.Time `json:"until"`
	EventID string    `json:"event_id"`
}

// ReadBlockedByDelay sets b.BlockedByDelay. Call ReadParked first. It costs a look-up for each
// delayed event.
func (b *Backlog) ReadBehindLater(ctx context.Context, q store.Querier, consumer string) error {
	mayHaveBlockedEvents := b.Later != 0 && b.Later != b.Parked
	if !mayHaveBlockedEvents {
		return nil
	}

	// SQLite takes event_id from the row that has the maximum.
	query := `
		SELECT count(*), max(next_attempt_at), event_id
		FROM (
			SELECT d.next_attempt_at, d.event_id
			FROM (SELECT * FROM (SELECT * ` + inState + `) WHERE ` + parked.AwaitsNotBefore + `) d
			CROSS JOIN outlog_parked k INDEXED BY outlog_parked_aggregate ON ` + parked.Blocks("d", "k") + `
			LIMIT ?3)
		HAVING count(*) > 0`

	var blocked BehindLater
	var until int64
	result := q.QueryRowContext(ctx, query, consumer, parked.Delayed, CountLimit+1)
	found, err := store.Found(result, &blocked.Events, &until, &blocked.EventID)
	if err != nil {
		return err
	}

	if found {
		blocked.Until = instant(until)
		b.BehindLater = &blocked
	}
	return nil
}

// FailedEvent is a failing or dead event.
type Failed struct {
	EventID       string `json:"event_id"`
	Position      int64  `json:"position"`
	AggregateType string `json:"aggregate_type"`
	AggregateID   string `json:"aggregate_id"`
	State         string `json:"state"` // It is dead, retrying, running or delayed.
	Attempts      int    `json:"attempts"`
	// Error is the first line of the last error.
	Error string `json:"error"`
	// Since is when a dead event died, or when a failing event first failed.
	Since time.Time `json:"since"`

	// Summary is the last error in one line. It may quote the receiver, so it must not be logged.
	Summary     string `json:"-"`
	Fingerprint string `json:"-"`
	IsUnrouted  bool   `json:"-"` // See parked.IsUnrouted.
}

// ReadParked reads the parked events of a consumer or relay, and returns how many are in each
// state. Every query has a limit, so the cost does not grow with the number of events.
func (b *Backlog) ReadParked(ctx context.Context, q store.Querier, consumer string) (map[parked.State]int64, error) {
	const countInState = `SELECT count(*) FROM (SELECT 1 ` + inState + `)`

	counts := map[parked.State]int64{}
	for _, state := range ParkedStates {
		var n int64
		if err := q.QueryRowContext(ctx, countInState, consumer, state, CountLimit+1).Scan(&n); err != nil {
			return nil, err
		}
		counts[state] = n
		if state != parked.Dead {
			b.Parked += n
		}
	}

	if counts[parked.Delayed] > 0 {
		if err := b.countAwaitingNotBefore(ctx, q, consumer); err != nil {
			return nil, err
		}
	}
	if b.Parked > 0 {
		if err := b.readFailing(ctx, q, consumer); err != nil {
			return nil, err
		}
	}

	b.Waiting = max(b.Parked-b.Failing, 0)
	if b.Failing > CountLimit { // The count is capped, so the subtraction is wrong.
		if err := b.countWaiting(ctx, q, consumer); err != nil {
			return nil, err
		}
	}

	b.Oldest = b.Retried
	b.Dead = counts[parked.Dead]
	if b.Dead > 0 {
		if err := b.readDead(ctx, q, consumer); err != nil {
			return nil, err
		}
	}
	return counts, nil
}

func (b *Backlog) countAwaitingNotBefore(ctx context.Context, q store.Querier, consumer string) error {
	const query = `
		SELECT count(*), min(next_attempt_at)
		FROM (SELECT next_attempt_at, state, cause ` + inState + `)
		WHERE ` + parked.AwaitsNotBefore

	var earliest sql.Null[int64]
	err := q.QueryRowContext(ctx, query, consumer, parked.Delayed, CountLimit+1).Scan(&b.Later, &earliest)
	if err != nil {
		return err
	}
	b.LaterFrom = optional(earliest)
	return nil
}

// readDead sets OldestFailure to the first dead event, and sets TypicalDead.
func (b *Backlog) readDead(ctx context.Context, q store.Querier, consumer string) (err error) {
	const fromDead = ` FROM outlog_parked WHERE consumer = ?1 AND state = 'dead'`

	b.Oldest, err = firstFailed(ctx, q, "failed_at", fromDead+` ORDER BY position`, consumer)
	if err != nil {
		return err
	}
	b.TypicalDead, err = typical(ctx, q, b.Oldest, fromDead+` ORDER BY position DESC`, consumer)
	return err
}

// ParkedStates lists the states of parked events.
var ParkedStates = []parked.State{parked.Blocked, parked.Dead, parked.Delayed, parked.Retrying, parked.Running}

// fromParkedInState selects up to ?3 parked events of consumer ?1 in state ?2, in the order in which
// they are due.
const inState = `
	FROM outlog_parked INDEXED BY outlog_parked_due
	WHERE consumer = ?1 AND state = ?2
	ORDER BY next_attempt_at
	LIMIT ?3`

// readFailing sets Failing, LongestFailing and TypicalFailing.
func (b *Backlog) readFailing(ctx context.Context, q store.Querier, consumer string) (err error) {
	const from = `
		FROM outlog_parked INDEXED BY outlog_parked_failing
		WHERE consumer = ?1 AND failing_since > 0`
	const countFailing = `SELECT count(*) FROM (SELECT 1` + from + ` LIMIT ?2)`

	if err := q.QueryRowContext(ctx, countFailing, consumer, CountLimit+1).Scan(&b.Failing); err != nil {
		return err
	}
	if b.Failing == 0 {
		return nil
	}

	b.Retried, err = firstFailed(ctx, q, "failing_since", from+` ORDER BY failing_since`, consumer)
	if err != nil {
		return err
	}
	b.Typical, err = typical(ctx, q, b.Retried, from+` ORDER BY failing_since DESC`, consumer)
	return err
}

// readTypicalFailure returns an event with the most common error among the newest maxErrorsCompared
// failures. It returns oldest itself if that event has this error. fromNewest selects the failures,
// with the clauses from FROM to ORDER BY.
func typical(
	ctx context.Context, q store.Querier, oldest *Failed, selection, consumer string,
) (*Failed, error) {
	if oldest == nil {
		return nil, nil
	}

	query := `
		SELECT min(event_id), fingerprint
		FROM (SELECT event_id, fingerprint` + selection + ` LIMIT ?2)
		GROUP BY fingerprint
		ORDER BY count(*) DESC, fingerprint = ?3 DESC
		LIMIT 1`

	var id, fingerprint string
	result := q.QueryRowContext(ctx, query, consumer, comparedErrors, oldest.Fingerprint)
	_, err := store.Found(result, &id, &fingerprint)
	if err != nil {
		return nil, err
	}
	if fingerprint == oldest.Fingerprint {
		return oldest, nil
	}

	const fromEvent = ` FROM outlog_parked WHERE consumer = ?1 AND event_id = ?2`
	return firstFailed(ctx, q, "failed_at", fromEvent, consumer, id)
}

// countWaiting sets Waiting to the number of parked events that have not failed. In each state, it
// examines only the CountLimit+1 events that are due first.
func (b *Backlog) countWaiting(ctx context.Context, q store.Querier, consumer string) error {
	const query = `
		SELECT count(*)
		FROM (SELECT state <> 'dead' AND failing_since = 0 AS waits ` + inState + `)
		WHERE waits`

	b.Waiting = 0
	for _, state := range ParkedStates {
		var n int64
		if err := q.QueryRowContext(ctx, query, consumer, state, CountLimit+1).Scan(&n); err != nil {
			return err
		}
		b.Waiting += n
	}
	return nil
}

// readFailedEvent returns the first parked event that fromClauses selects, or nil if there is none.
// The value of sinceColumn becomes the event's Since.
func firstFailed(
	ctx context.Context, q store.Querier, sinceColumn, fromClauses string, args ...any,
) (*Failed, error) {
	query := `
		SELECT event_id, position, aggregate_type, aggregate_id, state, attempts, last_error, fingerprint,
			` + parked.IsUnrouted + `, ` + sinceColumn + fromClauses + `
		LIMIT 1`

	var f Failed
	var at int64
	found, err := store.Found(q.QueryRowContext(ctx, query, args...),
		&f.EventID, &f.Position, &f.AggregateType, &f.AggregateID, &f.State,
		&f.Attempts, &f.Error, &f.Fingerprint, &f.IsUnrouted, &at)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, nil
	}

	f.Summary = parked.Summary(f.Error)
	f.Error = retry.FirstLine(f.Error)
	f.Since = time.UnixMicro(at).UTC()
	return &f, nil
}

// CountParked counts a consumer's parked events in a state, up to CountLimit+1. It also returns when
// the oldest of the counted events was parked.
func ParkedSince(
	ctx context.Context, q store.Querier, consumer string, state parked.State,
) (n int64, since time.Time, err error) {
	const query = `SELECT count(*), coalesce(min(parked_at), 0) FROM (SELECT parked_at ` + inState + `)`

	var at int64
	err = q.QueryRowContext(ctx, query, consumer, state, CountLimit+1).Scan(&n, &at)
	return n, instant(at), err
}

// NextAttempt returns when a consumer next retries a failed event, or the zero time if no retry is
// scheduled.
func NextAttempt(ctx context.Context, q store.Querier, name string) (time.Time, error) {
	const query = `
		SELECT min(next_attempt_at)
		FROM (SELECT next_attempt_at, state FROM outlog_parked WHERE consumer = ? AND failing_since > 0 LIMIT ?)
		WHERE state IN ('retrying', 'delayed')`

	var at sql.Null[int64]
	err := q.QueryRowContext(ctx, query, name, CountLimit).Scan(&at)
	if err != nil {
		return time.Time{}, err
	}
	if !at.Valid {
		return time.Time{}, nil
	}
	return instant(at.V), nil
}

// DueSince examines a consumer's parked events in a state that are due at now. It returns the
// earliest due time of those that have not failed, and of those that have. A result is zero if
// there is no such event.
func DueSince(
	ctx context.Context, q store.Querier, name string, state parked.State, by time.Time,
) (waiting, failing time.Time, err error) {
	due := "next_attempt_at"
	if state == parked.Running { // An event that was parked while in flight has no next_attempt_at.
		due = "coalesce(next_attempt_at, parked_at)"
	}
	query := `
		SELECT min(at) FILTER (WHERE failing_since = 0), min(at) FILTER (WHERE failing_since > 0)
		FROM (
			SELECT ` + due + ` AS at, failing_since
			FROM outlog_parked INDEXED BY outlog_parked_due
			WHERE consumer = ? AND state = ? AND ` + due + ` <= ?
			ORDER BY next_attempt_at
			LIMIT 1000)`

	var w, f sql.Null[int64]
	err = q.QueryRowContext(ctx, query, name, state, by.UnixMicro()).Scan(&w, &f)
	if err != nil {
		return time.Time{}, time.Time{}, err
	}

	if w.Valid {
		waiting = time.UnixMicro(w.V)
	}
	if f.Valid {
		failing = time.UnixMicro(f.V)
	}
	return waiting, failing, nil
}

// FailedInOutage reports whether an outage caused the failure at failedAt, and its event is still
// parked for that reason. It finds only the consumer's latest failure that used no attempt.
func MetOutage(ctx context.Context, q store.Querier, name string, at time.Time) (bool, error) {
	const query = `
		SELECT 1
		FROM outlog_parked
		WHERE consumer = ?1 AND cause = ?3 AND event_id = (
			SELECT iif(at = ?2, event_id, '')
			FROM outlog_responses
			WHERE consumer = ?1 AND failed = 1
			ORDER BY seq DESC
			LIMIT 1)`

	return store.Found(q.QueryRowContext(ctx, query, name, at.UnixMicro(), string(parked.Outage)), new(int))
}

// FirstFailureTimes finds the first two aggregates that began to fail after a time, and returns when
// the first failed attempt of each started. It estimates that attempt's duration by the duration of
// the event's last attempt. The duration matters when attempts time out.
func BeganToFail(ctx context.Context, q store.Querier, name string, after time.Time) ([]time.Time, error) {
	const query = `
		SELECT min(failing_since - duration_us) AS at
		FROM (
			SELECT failing_since, duration_us, aggregate_type, aggregate_id
			FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ? AND failing_since > 0 AND failing_since > ?
			ORDER BY failing_since
			LIMIT 100)
		GROUP BY aggregate_type, aggregate_id
		ORDER BY at
		LIMIT 2`

	scan := func(rows *sql.Rows, began *time.Time) error {
		var at int64
		err := rows.Scan(&at)
		*began = time.UnixMicro(at)
		return err
	}
	return store.All(ctx, q, scan, query, name, max(after.UnixMicro(), 0))
}

// CountLongFailing counts the events that have been failing since cutoff or longer, up to
// CountLimit+1.
func CountLasting(ctx context.Context, q store.Querier, name string, by time.Time) (n int64, err error) {
	const query = `
		SELECT count(*)
		FROM (
			SELECT 1
			FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ? AND failing_since > 0 AND failing_since <= ?
			LIMIT ?)`

	err = q.QueryRowContext(ctx, query, name, by.UnixMicro(), CountLimit+1).Scan(&n)
	return n, err
}

// CountStuck counts the events that got stuck after a time. An event is stuck if it is failing,
// dead, or blocked by a failing or dead event. At most 100 events of each kind are examined.
func CountStuck(ctx context.Context, q store.Querier, name string, after time.Time) (n int64, err error) {
	const countFailing = `
		SELECT count(*)
		FROM (
			SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ?1 AND failing_since > 0 AND failing_since > ?2
			LIMIT 100)`
	const countDead = `
		SELECT count(*)
		FROM (
			SELECT parked_at FROM outlog_parked INDEXED BY outlog_parked_dead
			WHERE consumer = ?1 AND state = 'dead'
			ORDER BY position DESC
			LIMIT 100)
		WHERE parked_at > ?2`
	countBlocked := `
		SELECT count(*)
		FROM (
			SELECT * FROM outlog_parked INDEXED BY outlog_parked_waiting
			WHERE consumer = ?1 AND state = 'blocked'
			ORDER BY position DESC
			LIMIT 100) b
		WHERE parked_at > ?2 AND EXISTS (
			SELECT 1 FROM outlog_parked k INDEXED BY outlog_parked_aggregate
			WHERE ` + parked.Blocks("k", "b") + `
				AND k.state IN ('dead', 'retrying', 'running', 'delayed')
				AND (k.state = 'dead' OR k.failing_since > 0))`

	query := `SELECT (` + countFailing + `) + (` + countDead + `) + (` + countBlocked + `)`
	err = q.QueryRowContext(ctx, query, name, max(after.UnixMicro(), 0)).Scan(&n)
	return n, err
}
