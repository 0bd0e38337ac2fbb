package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Delay describes the oldest undelivered events of a consumer. It ignores dead events, and the
// events that are blocked by those.
type Delay struct {
	// Age is the time since the oldest event was appended. It is 0 if there is no undelivered event.
	Age time.Duration
	// Error is the first line of the oldest event's last error, if that event is failing.
	Error string
	// Postponed is true if a worker or handler has postponed the oldest event.
	Postponed bool
	// PostponedFor is the longest that one of the oldest few postponed events has been both due and parked.
	PostponedFor time.Duration
	// Redriven is true if one of the oldest few events was dead, and an operator has retried it.
	Redriven bool

	// FirstUndelivered is the lowest position of an undelivered event, or 0 if there is none.
	FirstUndelivered int64
	// FirstUnread is the lowest position of an undelivered event that is not parked, or 0.
	FirstUnread int64
	// UnreadSince is when the oldest unread event was appended, or zero.
	UnreadSince time.Time
}

// oldestSampleSize is how many events of each state are examined to find the oldest. The first in
// the log is usually the oldest, but not if it was received, or the clock was set back.
const oldestSampleSize = 20

// selectOldestParked selects the first ?2 retrying, running and delayed events of consumer ?1. If
// an operator has resent an event, the time of that request replaces its created_at. So does the not_before
// of a reminder that has waited in the log, once the time ?3 has passed it.
var selectOldestParked = `
	SELECT
		max(o.created_at, ` + parked.RequestTime("?1", "k.position", parked.IsResend) + `, coalesce((
			SELECT at FROM (SELECT unixepoch(iif(json_valid(o.headers), o.headers ->> 'not_before', NULL)) * 1000000 AS at)
			WHERE at <= ?3), 0)),
		o.position,
		iif(k.failing_since > 0, k.last_error, ''),
		k.cause = 'later',
		k.parked_at,
		k.failed_at > 0 AND ` + parked.HasRequest("?1", "k.position", parked.IsRedrive) + `
	FROM (
		SELECT * FROM (
			SELECT event_id FROM outlog_parked INDEXED BY outlog_parked_waiting
			WHERE consumer = ?1 AND state = 'retrying'
			ORDER BY position LIMIT ?2)
		UNION ALL SELECT * FROM (
			SELECT event_id FROM (
				SELECT event_id, position FROM outlog_parked INDEXED BY outlog_parked_due
				WHERE consumer = ?1 AND state = 'running'
				LIMIT 5000)
			ORDER BY position LIMIT ?2)
		UNION ALL SELECT * FROM (
			SELECT event_id FROM outlog_parked INDEXED BY outlog_parked_due
			WHERE consumer = ?1 AND state = 'delayed' AND NOT ` + parked.AwaitsTimer + `
			ORDER BY next_attempt_at LIMIT ?2)
	) first
	CROSS JOIN outlog_parked k ON k.consumer = ?1 AND k.event_id = first.event_id
	CROSS JOIN outbox o ON o.position = k.position`

// ReadDelay finds out how long the oldest undelivered event of a consumer or relay has waited. It
// examines only the first few unread and parked events, so its cost does not grow with the backlog.
func ReadDelay(ctx context.Context, q store.Querier, name string, cursor int64, now time.Time) (Delay, error) {
	unreadEvents, err := readFirstUnread(ctx, q, name, cursor)
	if err != nil {
		return Delay{}, err
	}
	return readDelayWith(ctx, q, name, unreadEvents, now)
}

// readDelayWith is ReadDelay for a caller that has the first few unread events.
func readDelayWith(ctx context.Context, q store.Querier, name string, unreadEvents []outbox.Record, now time.Time) (Delay, error) {
	var delay Delay
	for _, event := range unreadEvents {
		delay.addUnread(event, now)
	}

	parkedDelays, err := readParkedDelays(ctx, q, name, now)
	if err != nil {
		return delay, err
	}
	for _, parkedDelay := range parkedDelays {
		delay.addParked(parkedDelay)
	}
	return delay, nil
}

// addUnread updates the age and the first position of a consumer's backlog with an event that the
// consumer has yet to read. Call it in log order.
func (d *Delay) addUnread(event outbox.Record, now time.Time) {
	// An event that is dated after now was stored during the read, or before the clock was set back.
	since := event.CreatedAt
	if since.After(now) {
		since = time.UnixMicro(0)
	}

	d.Age = max(d.Age, now.Sub(event.CreatedAt))
	if d.FirstUnread == 0 {
		d.FirstUnread = event.Position
		d.FirstUndelivered = event.Position
	}
	if d.UnreadSince.IsZero() || since.Before(d.UnreadSince) {
		d.UnreadSince = since
	}
}

// addParked updates the age and the first position of a consumer's backlog with one parked event.
// The event's FirstUndelivered is its own position.
func (d *Delay) addParked(event Delay) {
	if event.Age > d.Age {
		d.Age = event.Age
		d.Error = event.Error
		d.Postponed = event.Postponed
	}

	if d.FirstUndelivered == 0 || event.FirstUndelivered < d.FirstUndelivered {
		d.FirstUndelivered = event.FirstUndelivered
	}
	d.PostponedFor = max(d.PostponedFor, event.PostponedFor)
	d.Redriven = d.Redriven || event.Redriven
}

// readParkedDelays returns how long each of a consumer's oldest parked events has waited, and its
// last error. FirstUndelivered is the event's position.
func readParkedDelays(ctx context.Context, q store.Querier, name string, now time.Time) ([]Delay, error) {
	scan := func(rows *sql.Rows, d *Delay) error {
		var createdAt, parkedAt int64
		err := rows.Scan(&createdAt, &d.FirstUndelivered, &d.Error, &d.Postponed, &parkedAt, &d.Redriven)
		if err != nil {
			return err
		}

		d.Age = now.Sub(fromMicros(createdAt))
		if d.Postponed {
			d.PostponedFor = min(d.Age, now.Sub(fromMicros(parkedAt)))
		}
		d.Error = retry.FirstLine(d.Error)
		return nil
	}
	return store.All(ctx, q, scan, selectOldestParked, name, oldestSampleSize, now.UnixMicro())
}

// LastTimerAfter returns when the newest timer of a consumer's types was set, or since if that is later.
func LastTimerAfter(ctx context.Context, q store.Querier, name string, since time.Time) (time.Time, error) {
	query := `
		SELECT t.created_at FROM outlog_timers t
		WHERE t.created_at <= ?2 OR ` + consumerstate.RoutesEvent("t", `(SELECT types FROM outlog_consumers WHERE name = ?1)`) + `
		ORDER BY t.id DESC
		LIMIT 1`

	var at int64
	_, err := store.Found(q.QueryRowContext(ctx, query, name, since.UnixMicro()), &at)
	if at <= since.UnixMicro() {
		return since, err
	}
	return fromMicros(at), err
}

// LastArrival helps to detect a target that gets no new events. It returns when the target's newest
// parked event was appended, or when the target first ran if that is later.
//
// An event in flight counts only if it was parked no later than parkedBy, because the target's
// filter may still skip a more recent one.
func LastArrival(ctx context.Context, q store.Querier, name string, parkedBy time.Time) (time.Time, error) {
	const newestInState = `
		SELECT max(position) FROM outlog_parked INDEXED BY outlog_parked_waiting
		WHERE consumer = ?1 AND state = `
	const newestDead = `
		SELECT max(position) FROM outlog_parked INDEXED BY outlog_parked_dead
		WHERE consumer = ?1 AND state = 'dead'`
	const newestRunning = `
		SELECT max(position) FROM (SELECT position, parked_at ` + fromParkedInState + `)
		WHERE parked_at <= ?4`
	const query = `
		SELECT max(at)
		FROM (
			SELECT coalesce(max(created_at), 0) AS at FROM outlog_consumers WHERE name = ?1
			UNION ALL SELECT created_at FROM outbox WHERE position IN (
				(` + newestInState + `'retrying'),
				(` + newestInState + `'blocked'),
				(` + newestInState + `'delayed'),
				(` + newestDead + `),
				(` + newestRunning + `)))`

	var at int64
	err := q.QueryRowContext(ctx, query, name, parked.Running, CountLimit, parkedBy.UnixMicro()).Scan(&at)
	return fromMicros(at), err
}
