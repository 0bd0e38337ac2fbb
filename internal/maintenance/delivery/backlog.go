package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// CountLimit is the number of events at which a count stops, so that its cost does not grow with a backlog.
const CountLimit = 10_000

// Backlog is the unread and the parked events of a consumer or relay. The counts of
// parked events stop at CountLimit+1 for each state.
type Backlog struct {
	LagEvents  int64   `json:"lag_events"`  // unread, of the types it takes
	LagSeconds float64 `json:"lag_seconds"` // age of the oldest of them, 0: there is none
	Parked     int64   `json:"parked"`      // waiting for another attempt, for their time, or for an earlier event
	Dead       int64   `json:"dead"`        // waiting for a person
	// DelaySeconds is the age of the oldest undelivered event; see Delay. ReadLag sets it.
	DelaySeconds float64 `json:"delay_seconds,omitempty"`
	// Due counts the waiting and failing events, without those of Later. ReadLag sets it.
	Due int64 `json:"waiting,omitempty"`
	// Waiting counts the events in the state Waiting. ReadLag adds the unread ones.
	Waiting int64 `json:"untried,omitempty"`
	// Failing counts the events that have failed and will be retried.
	Failing int64 `json:"failing,omitempty"`
	// Oldest is the first dead event in the log, else the first that failed and is
	// tried again, else null. Fix that one first.
	Oldest *Failed `json:"oldest"`
	// Later is how many of the parked events only wait for their time, and LaterFrom
	// the earliest of those times.
	Later     int64      `json:"later,omitempty"`
	LaterFrom *time.Time `json:"later_from,omitempty"`
	// Scheduled counts those of Later whose time is still ahead. ReadLag sets it.
	Scheduled int64 `json:"-"`
	// BehindLater describes the events that wait behind those, or is nil if none does. ReadBehindLater sets it.
	BehindLater *BehindLater `json:"behind_later,omitempty"`
	// Retried is the event that has been failing the longest, nil if there is none.
	Retried *Failed `json:"-"`
	// Typical and TypicalDead are a failing and a dead event with the commonest error, or nil if there is
	// none. They are Retried and Oldest if those have it.
	Typical, TypicalDead *Failed `json:"-"`
	// Passed counts the events after the cursor that are finished or parked. ReadLag sets it.
	Passed int64 `json:"-"`
}

// WaitingNow returns Waiting without Scheduled.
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
	Events  int64     `json:"events"`   // up to CountLimit+1
	Until   time.Time `json:"until"`    // when the last of those delayed events is due
	EventID string    `json:"event_id"` // of that one
}

// ReadBehindLater adds BehindLater to what ReadParked has counted. It costs a look-up for each delayed event.
func (b *Backlog) ReadBehindLater(ctx context.Context, q store.Querier, consumer string) error {
	if b.Later == 0 || b.Later == b.Parked {
		return nil
	}
	var behind BehindLater
	var until int64
	found, err := store.Found(q.QueryRowContext(ctx, `SELECT count(*), max(next_attempt_at), event_id FROM (SELECT d.next_attempt_at, d.event_id
			FROM (SELECT * FROM (SELECT * `+inState+`) WHERE `+parked.AwaitsNotBefore+`) d
			CROSS JOIN outlog_parked k INDEXED BY outlog_parked_aggregate ON `+parked.Blocks("d", "k")+` LIMIT ?3) HAVING count(*) > 0`,
		consumer, parked.Delayed, CountLimit+1), &behind.Events, &until, &behind.EventID)
	if found {
		behind.Until = instant(until)
		b.BehindLater = &behind
	}
	return err
}

// Failed is an event that failed and was not applied yet.
type Failed struct {
	EventID       string    `json:"event_id"`
	Position      int64     `json:"position"`
	AggregateType string    `json:"aggregate_type"`
	AggregateID   string    `json:"aggregate_id"`
	State         string    `json:"state"` // dead, retrying, running, delayed
	Attempts      int       `json:"attempts"`
	Error         string    `json:"error"` // the last one's first line
	Since         time.Time `json:"since"` // when it died; of others, when they first failed

	Summary     string `json:"-"` // of the last error. It may quote the receiver, so it is never logged
	Fingerprint string `json:"-"`
	IsUnrouted  bool   `json:"-"` // See parked.IsUnrouted.
}

// ReadParked reads the parked events of a consumer or relay, and returns how many are in each
// state. Every query has a limit, so the cost does not grow with the number of events.
func (b *Backlog) ReadParked(ctx context.Context, q store.Querier, consumer string) (counts map[parked.State]int64, err error) {
	counts = map[parked.State]int64{}
	for _, state := range ParkedStates {
		var n int64
		if err := q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1 `+inState+`)`, consumer, state, CountLimit+1).Scan(&n); err != nil {
			return nil, err
		}
		counts[state] = n
		if state != parked.Dead {
			b.Parked += n
		}
	}
	if counts[parked.Delayed] > 0 {
		var later sql.Null[int64]
		if err := q.QueryRowContext(ctx, `SELECT count(*), min(next_attempt_at) FROM (SELECT next_attempt_at, state, cause `+inState+`) WHERE `+parked.AwaitsNotBefore,
			consumer, parked.Delayed, CountLimit+1).Scan(&b.Later, &later); err != nil {
			return nil, err
		}
		b.LaterFrom = optional(later)
	}
	if b.Parked > 0 {
		if err := b.readFailing(ctx, q, consumer); err != nil {
			return nil, err
		}
	}
	b.Waiting = max(b.Parked-b.Failing, 0)
	if b.Failing > CountLimit { // counts that have stopped cannot be subtracted
		if err := b.countWaiting(ctx, q, consumer); err != nil {
			return nil, err
		}
	}
	b.Oldest = b.Retried
	b.Dead = counts[parked.Dead]
	if b.Dead == 0 {
		return counts, nil
	}
	const dead = ` FROM outlog_parked WHERE consumer = ?1 AND state = 'dead'`
	if b.Oldest, err = firstFailed(ctx, q, `failed_at`+dead+` ORDER BY position`, consumer); err != nil {
		return nil, err
	}
	b.TypicalDead, err = typical(ctx, q, b.Oldest, dead+` ORDER BY position DESC`, consumer)
	return counts, err
}

// ParkedStates lists the states of parked events.
var ParkedStates = []parked.State{parked.Blocked, parked.Dead, parked.Delayed, parked.Retrying, parked.Running}

// inState selects up to ?3 parked events of consumer ?1 in state ?2, those due first.
const inState = `FROM outlog_parked INDEXED BY outlog_parked_due WHERE consumer = ?1 AND state = ?2 ORDER BY next_attempt_at LIMIT ?3`

// readFailing counts the events that have failed and will be retried, and reads the oldest.
func (b *Backlog) readFailing(ctx context.Context, q store.Querier, consumer string) (err error) {
	const from = ` FROM outlog_parked INDEXED BY outlog_parked_failing WHERE consumer = ?1 AND failing_since > 0`
	if err := q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1`+from+` LIMIT ?2)`, consumer, CountLimit+1).Scan(&b.Failing); err != nil {
		return err
	}
	if b.Failing == 0 {
		return nil
	}
	if b.Retried, err = firstFailed(ctx, q, `failing_since`+from+` ORDER BY failing_since`, consumer); err != nil {
		return err
	}
	b.Typical, err = typical(ctx, q, b.Retried, from+` ORDER BY failing_since DESC`, consumer)
	return err
}

// typical returns an event with the commonest error among the first comparedErrors of a selection, which
// begins with FROM and has the newest first. It prefers oldest, if that has the same error.
func typical(ctx context.Context, q store.Querier, oldest *Failed, selection, consumer string) (*Failed, error) {
	if oldest == nil {
		return nil, nil
	}
	var id, fingerprint string
	_, err := store.Found(q.QueryRowContext(ctx, `SELECT min(event_id), fingerprint FROM (SELECT event_id, fingerprint`+selection+` LIMIT ?2)
		GROUP BY fingerprint ORDER BY count(*) DESC, fingerprint = ?3 DESC LIMIT 1`, consumer, comparedErrors, oldest.Fingerprint), &id, &fingerprint)
	if err != nil {
		return nil, err
	}
	if fingerprint == oldest.Fingerprint {
		return oldest, nil
	}
	return firstFailed(ctx, q, `failed_at FROM outlog_parked WHERE consumer = ?1 AND event_id = ?2`, consumer, id)
}

// countWaiting counts the parked events that have not failed, among those of each state that are due first.
func (b *Backlog) countWaiting(ctx context.Context, q store.Querier, consumer string) error {
	b.Waiting = 0
	for _, state := range ParkedStates {
		var n int64
		if err := q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT state <> 'dead' AND failing_since = 0 AS waits `+inState+`) WHERE waits`,
			consumer, state, CountLimit+1).Scan(&n); err != nil {
			return err
		}
		b.Waiting += n
	}
	return nil
}

// firstFailed returns the first event of a query, or nil if there is none. rest is the query
// from its last column on, which becomes Since.
func firstFailed(ctx context.Context, q store.Querier, rest string, args ...any) (*Failed, error) {
	var f Failed
	var at int64
	found, err := store.Found(q.QueryRowContext(ctx, `SELECT event_id, position, aggregate_type, aggregate_id, state, attempts, last_error, fingerprint, `+parked.IsUnrouted+`, `+rest+` LIMIT 1`, args...),
		&f.EventID, &f.Position, &f.AggregateType, &f.AggregateID, &f.State, &f.Attempts, &f.Error, &f.Fingerprint, &f.IsUnrouted, &at)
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

// ParkedSince counts a consumer's parked events in one of ParkedStates, up to CountLimit+1, and
// returns when the oldest of those was parked.
func ParkedSince(ctx context.Context, q store.Querier, consumer string, state parked.State) (n int64, since time.Time, err error) {
	var at int64
	err = q.QueryRowContext(ctx, `SELECT count(*), coalesce(min(parked_at), 0) FROM (SELECT parked_at `+inState+`)`, consumer, state, CountLimit+1).Scan(&n, &at)
	return n, instant(at), err
}

// NextAttempt returns when a consumer next retries a failed event, or the zero time if none
// waits for that.
func NextAttempt(ctx context.Context, q store.Querier, name string) (time.Time, error) {
	var at sql.Null[int64]
	err := q.QueryRowContext(ctx, `SELECT min(next_attempt_at) FROM (SELECT next_attempt_at, state FROM outlog_parked
		WHERE consumer = ? AND failing_since > 0 LIMIT ?) WHERE state IN ('retrying', 'delayed')`, name, CountLimit).Scan(&at)
	if err != nil {
		return time.Time{}, err
	}
	if !at.Valid {
		return time.Time{}, nil
	}
	return instant(at.V), nil
}

// DueSince returns since when a waiting and a failing event in one of ParkedStates have been due,
// of those that were due by a time. A result is zero if there is no such event.
func DueSince(ctx context.Context, q store.Querier, name string, state parked.State, by time.Time) (waiting, failing time.Time, err error) {
	due := "next_attempt_at"
	if state == parked.Running { // an event that was parked during its call has no such time
		due = "coalesce(next_attempt_at, parked_at)"
	}
	var w, f sql.Null[int64]
	err = q.QueryRowContext(ctx, `SELECT min(at) FILTER (WHERE failing_since = 0), min(at) FILTER (WHERE failing_since > 0)
		FROM (SELECT `+due+` AS at, failing_since FROM outlog_parked INDEXED BY outlog_parked_due
			WHERE consumer = ? AND state = ? AND `+due+` <= ? ORDER BY next_attempt_at LIMIT 1000)`, name, state, by.UnixMicro()).Scan(&w, &f)
	if w.Valid {
		waiting = time.UnixMicro(w.V)
	}
	if f.Valid {
		failing = time.UnixMicro(f.V)
	}
	return waiting, failing, err
}

// MetOutage reports whether the call that failed at the given time met an outage, and its event is still
// waiting. It knows only the latest failure that counted no attempt.
func MetOutage(ctx context.Context, q store.Querier, name string, at time.Time) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND cause = ?3 AND event_id =
		(SELECT iif(at = ?2, event_id, '') FROM outlog_responses WHERE consumer = ?1 AND failed = 1 ORDER BY seq DESC LIMIT 1)`,
		name, at.UnixMicro(), string(parked.Outage)), new(int))
}

// BeganToFail returns when the first failed attempt began, for the first two aggregates that have
// begun to fail after a time. The duration of an event's last attempt stands in for that of its
// first, which matters when attempts time out.
func BeganToFail(ctx context.Context, q store.Querier, name string, after time.Time) ([]time.Time, error) {
	return store.All(ctx, q, func(rows *sql.Rows, began *time.Time) error {
		var at int64
		err := rows.Scan(&at)
		*began = time.UnixMicro(at)
		return err
	}, `SELECT min(failing_since - duration_us) AS at FROM (
			SELECT failing_since, duration_us, aggregate_type, aggregate_id FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ? AND failing_since > 0 AND failing_since > ? ORDER BY failing_since LIMIT 100)
		GROUP BY aggregate_type, aggregate_id ORDER BY at LIMIT 2`, name, max(after.UnixMicro(), 0))
}

// CountLasting counts the failing events whose first failure was no later than a time, up to CountLimit+1.
func CountLasting(ctx context.Context, q store.Querier, name string, by time.Time) (n int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT count(*) FROM (SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_failing
		WHERE consumer = ? AND failing_since > 0 AND failing_since <= ? LIMIT ?)`, name, by.UnixMicro(), CountLimit+1).Scan(&n)
	return n, err
}

// CountStuck counts the events that first failed after a time and are failing or dead, and those that
// were blocked by a failing or dead event after it. It looks at 100 of each.
func CountStuck(ctx context.Context, q store.Querier, name string, after time.Time) (n int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT
		(SELECT count(*) FROM (SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ?1 AND failing_since > 0 AND failing_since > ?2 LIMIT 100))
		+ (SELECT count(*) FROM (SELECT parked_at FROM outlog_parked INDEXED BY outlog_parked_dead
			WHERE consumer = ?1 AND state = 'dead' ORDER BY position DESC LIMIT 100) WHERE parked_at > ?2)
		+ (SELECT count(*) FROM (SELECT * FROM outlog_parked INDEXED BY outlog_parked_waiting
			WHERE consumer = ?1 AND state = 'blocked' ORDER BY position DESC LIMIT 100) b
			WHERE parked_at > ?2 AND EXISTS (SELECT 1 FROM outlog_parked k INDEXED BY outlog_parked_aggregate WHERE `+parked.Blocks("k", "b")+`
					AND k.state IN ('dead', 'retrying', 'running', 'delayed') AND (k.state = 'dead' OR k.failing_since > 0)))`,
		name, max(after.UnixMicro(), 0)).Scan(&n)
	return n, err
}
