package admin

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"outlog/consumer"
	"outlog/internal/engine/health"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// The states of a delivery, as lists and pages group them.
const (
	StateWaiting   = "waiting"   // not tried yet, or its first attempt is running
	StateFailing   = "failing"   // an attempt failed, and another is planned or running
	StateDead      = "dead"      // no further attempt is planned
	StateDelivered = "delivered" // an attempt succeeded
)

// Delivery is one event for one consumer.
type Delivery struct {
	Link
	Parked   string // its state in outlog_parked, "" if it is not parked
	Attempts int
	Status   int // of the last response, 0 if there is none
	Duration time.Duration
	Answer   string     // the last response or error, or why it waits
	At       *time.Time // of the last attempt
	NextAt   *time.Time // of the next one, if it has a time
}

// Deliveries selects a page of one consumer's deliveries, in a log with records.
type Deliveries struct {
	Consumer      string
	State         string
	Fingerprint   string // of failing and dead ones; "": any error
	Offset, Limit int
}

const (
	eventColumns  = `o.event_id, o.position, o.type, o.aggregate_type, o.aggregate_id, o.created_at`
	parkedColumns = eventColumns + `, k.state, k.attempts, k.status, k.duration_us, k.last_error, nullif(k.failed_at, 0),
		CASE WHEN k.state IN ('retrying', 'delayed') THEN k.next_attempt_at END`
	fromParked = ` FROM outlog_parked k CROSS JOIN outbox o ON o.position = k.position WHERE k.consumer = ?1 AND (?2 = '' OR k.fingerprint = ?2) AND `
	fromLog    = ` FROM outlog_consumers c CROSS JOIN outbox o WHERE c.name = ?1 AND `
	onePage    = ` LIMIT ?3 OFFSET ?4`
)

// waitingIn selects enough parked events of a state that have not failed to fill a page.
func waitingIn(state string) string {
	return `SELECT * FROM (SELECT ` + parkedColumns + fromParked + `k.state = '` + state + `' AND k.failing_since = 0 ORDER BY k.position LIMIT ?3 + ?4) UNION ALL `
}

// deliveryQueries has the query of each state. None reads more than its page needs, apart from
// events of other types.
var deliveryQueries = map[string]string{
	StateDead:    `SELECT ` + parkedColumns + fromParked + `k.state = 'dead' ORDER BY k.position` + onePage,
	StateFailing: `SELECT ` + parkedColumns + fromParked + `k.failing_since > 0 ORDER BY k.failing_since` + onePage,
	StateWaiting: waitingIn(parked.Running) + waitingIn(parked.Retrying) + waitingIn(parked.Blocked) + waitingIn(parked.Delayed) +
		`SELECT * FROM (SELECT ` + eventColumns + `, '', 0, 0, 0, '', NULL, NULL` + fromLog + `o.position > c.position AND ` + consumer.Takes("o.type", "c.types") + `
			AND NOT EXISTS (SELECT 1 FROM outlog_parked k WHERE k.consumer = ?1 AND k.event_id = o.event_id)
			AND NOT EXISTS (SELECT 1 FROM outlog_inbox i WHERE i.consumer = ?1 AND i.event_id = o.event_id) ORDER BY o.position LIMIT ?3 + ?4) ORDER BY 2` + onePage,
	StateDelivered: `SELECT ` + eventColumns + `, '', r.attempt, r.status, r.duration_us, r.answer, r.at, NULL
		FROM outlog_responses r CROSS JOIN outbox o ON o.position = r.position WHERE r.consumer = ?1 AND r.failed = 0 AND ?2 = '' ORDER BY r.seq DESC` + onePage,
}

// deliveredWithoutResponses is for consumers that apply events in the database, and for
// deliveries of earlier versions.
var deliveredWithoutResponses = `SELECT ` + eventColumns + `, '', 0, 0, 0, '', (SELECT applied_at FROM outlog_inbox i WHERE i.consumer = ?1 AND i.event_id = o.event_id), NULL` +
	fromLog + wasDelivered + ` AND ?2 = ''
	AND NOT ` + wasSkipped + ` ORDER BY o.position DESC` + onePage

// List returns the page: delivered events newest first, all others oldest first.
func (s Deliveries) List(ctx context.Context, db *store.DB) ([]Delivery, error) {
	query, ok := deliveryQueries[s.State]
	if !ok {
		return nil, fmt.Errorf("%w: unknown state %q", ErrSelector, s.State)
	}
	if s.State == StateDelivered {
		if some, err := parked.ReadResponses(ctx, db.Reader(), s.Consumer, false, 1); err == nil && len(some) == 0 {
			query = deliveredWithoutResponses
		}
	}
	list, err := store.All(ctx, db.Reader(), func(rows *sql.Rows, d *Delivery) error {
		var created, micros int64
		var at, next sql.Null[int64]
		err := rows.Scan(&d.EventID, &d.Position, &d.Type, &d.AggregateType, &d.AggregateID, &created, &d.Parked, &d.Attempts, &d.Status, &micros, &d.Answer, &at, &next)
		d.CreatedAt, d.Duration, d.At, d.NextAt = instant(created), time.Duration(micros)*time.Microsecond, health.NullTime(at), health.NullTime(next)
		return err
	}, query, s.Consumer, s.Fingerprint, s.Limit, s.Offset)
	if err != nil {
		return nil, fmt.Errorf("list %s deliveries: %w", s.State, err)
	}
	return list, nil
}

// Scheduled reports whether the event waits for the time in its not_before header.
func (d Delivery) Scheduled() bool {
	return d.Parked == parked.Delayed && d.Answer == outbox.WaitsForTime
}

// NextAttempt returns when a consumer next retries a failed event, or the zero time if none
// waits for that.
func NextAttempt(ctx context.Context, db *store.DB, name string) (time.Time, error) {
	var at sql.Null[int64]
	err := db.Reader().QueryRowContext(ctx, `SELECT min(next_attempt_at) FROM (SELECT next_attempt_at, state FROM outlog_parked
		WHERE consumer = ? AND failing_since > 0 LIMIT ?) WHERE state IN ('retrying', 'delayed')`, name, health.CountLimit).Scan(&at)
	if err != nil || !at.Valid {
		return time.Time{}, err
	}
	return instant(at.V), nil
}

// ResetCount returns how many events of a consumer's types a reset to a position would repeat
// (negative: skip).
func ResetCount(ctx context.Context, db *store.DB, name string, to int64) (n int64, err error) {
	err = db.Reader().QueryRowContext(ctx, `SELECT count(*) * coalesce(sign(c.position - ?2), 0)`+fromLog+`o.position > min(c.position, ?2)
		AND o.position <= max(c.position, ?2) AND `+consumer.Takes("o.type", "c.types"), name, to).Scan(&n)
	return n, err
}

// IsFailing reports whether a delivery is in StateFailing, in a log with records.
func IsFailing(ctx context.Context, q store.Querier, name, eventID string) (is bool, err error) {
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT failing_since > 0 FROM outlog_parked WHERE consumer = ? AND event_id = ?`, name, eventID), &is)
	return is, err
}
