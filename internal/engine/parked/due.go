package parked

import (
	"context"
	"database/sql"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// Item is a parked event with the small columns of its row of the log. Read its payload
// when its turn comes: there may be more than there is time for.
type Item struct {
	outbox.Record
	State    string
	Attempts int       // failed ones so far
	FailedAt time.Time // when it last failed, zero if it has not
	Reason   string
	Missing  bool // the log does not hold it any more
}

const selectItems = `SELECT k.position, k.event_id, k.aggregate_type, k.aggregate_id, coalesce(o.aggregate_version, 0),
		coalesce(o.previous_position, 0), coalesce(o.type, ''), coalesce(o.schema_version, 0), coalesce(o.content_type, ''),
		k.state, k.attempts, k.failed_at, k.last_error, o.position IS NULL
	FROM outlog_parked k LEFT JOIN outbox o ON o.position = k.position AND o.event_id = k.event_id WHERE `

func items(ctx context.Context, rd store.Querier, where string, args ...any) ([]Item, error) {
	return store.All(ctx, rd, func(rows *sql.Rows, i *Item) error {
		return rows.Scan(&i.Position, &i.EventID, &i.AggregateType, &i.AggregateID, &i.AggregateVersion, &i.Previous,
			&i.Type, &i.SchemaVersion, &i.ContentType, &i.State, &i.Attempts, instant{&i.FailedAt}, &i.Reason, &i.Missing)
	}, selectItems+where, args...)
}

const (
	// Without the +, SQLite would compile the statement again for each run, to use the limit's value.
	whereDue = `k.consumer = ?1 AND k.event_id IN (
		SELECT * FROM (SELECT event_id FROM outlog_parked WHERE consumer = ?1 AND state = 'retrying' AND next_attempt_at <= ?2 AND deaths < ?4 ORDER BY next_attempt_at LIMIT +?3) UNION ALL
		SELECT * FROM (SELECT event_id FROM outlog_parked WHERE consumer = ?1 AND state = 'delayed' AND next_attempt_at <= ?2 ORDER BY next_attempt_at LIMIT +?3))
		ORDER BY k.position LIMIT +?3`
	selectNextDue = `SELECT min(at) FROM (
		SELECT min(next_attempt_at) AS at FROM outlog_parked WHERE consumer = ?1 AND state = 'retrying' UNION ALL
		SELECT min(next_attempt_at) FROM outlog_parked WHERE consumer = ?1 AND state = 'delayed')`
	fromTooFar = ` FROM outlog_parked INDEXED BY outlog_parked_due
		WHERE consumer = ?1 AND state IN ('retrying', 'delayed') AND next_attempt_at > ?2 AND next_attempt_at > ?2 + delay_us`
)

// Due returns up to limit events that are due, those that have been due the longest,
// in log order. Suspects are not among them.
func (q Queue) Due(ctx context.Context, rd store.Querier, now time.Time, limit int) ([]Item, error) {
	most := suspectAfter
	if q.Trusted {
		most = deadAfter
	}
	return items(ctx, rd, whereDue, q.Consumer, q.clock(now).UnixMicro(), limit, most)
}

// NewestUntried returns the id of the newest due event that has never failed, or "". It searches
// only the newest window events that are retrying.
func (q Queue) NewestUntried(ctx context.Context, rd store.Querier, now time.Time, window int) (eventID string, err error) {
	_, err = store.Found(rd.QueryRowContext(ctx, selectUntried, q.Consumer, now.UnixMicro(), window, suspectAfter), &eventID)
	return eventID, err
}

const selectUntried = `SELECT event_id FROM (SELECT event_id, failed_at, next_attempt_at, deaths FROM outlog_parked INDEXED BY outlog_parked_waiting
	WHERE consumer = ?1 AND state = 'retrying' ORDER BY position DESC LIMIT ?3) WHERE failed_at = 0 AND next_attempt_at <= ?2 AND deaths < ?4 LIMIT 1`

// Wake makes the events due now that first failed at or after since and wait out their own
// back-off. Events whose delay a receiver or handler has named keep it.
func (q Queue) Wake(ctx context.Context, db *store.DB, since time.Time) error {
	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_parked INDEXED BY outlog_parked_failing SET next_attempt_at = ?3, delay_us = 0
			WHERE consumer = ?1 AND failing_since > 0 AND failing_since >= ?2 AND state = 'retrying' AND cause = 'failed' AND next_attempt_at > ?3`,
			q.Consumer, since.UnixMicro(), tx.Now().UnixMicro())
		return err
	})
}

// Get returns a parked event, none if it is not parked.
func (q Queue) Get(ctx context.Context, rd store.Querier, eventID string) ([]Item, error) {
	return items(ctx, rd, `k.consumer = ? AND k.event_id = ?`, q.Consumer, eventID)
}

// NextDue returns when the earliest event is due, the zero time if none is, or none by DueBy.
func (q Queue) NextDue(ctx context.Context, rd store.Querier) (time.Time, error) {
	var at sql.NullInt64
	if err := rd.QueryRowContext(ctx, selectNextDue, q.Consumer).Scan(&at); err != nil || !at.Valid {
		return time.Time{}, err
	}
	if due := time.UnixMicro(at.Int64); q.clock(due).Equal(due) {
		return due, nil
	}
	return time.Time{}, nil
}

// Following returns up to limit events of an aggregate that are blocked after position
// after, in log order, up to the first that waits for something else too.
func (q Queue) Following(ctx context.Context, rd store.Querier, a outbox.Aggregate, after int64, limit int) ([]Item, error) {
	return items(ctx, rd, q.form(whereFollowing), q.Consumer, a.Type, a.ID, after, limit)
}

var whereFollowing = forms(`k.consumer = ?1 AND k.aggregate_type = ?2 AND k.aggregate_id = ?3 AND k.state = 'blocked' AND k.position > ?4
	AND k.position < coalesce((SELECT min(position) FROM (
		SELECT min(position) AS position FROM outlog_parked WHERE consumer = ?1 AND aggregate_type = ?2 AND aggregate_id = ?3 AND state = 'retrying' AND position > ?4 UNION ALL
		SELECT min(position) FROM outlog_parked WHERE consumer = ?1 AND aggregate_type = ?2 AND aggregate_id = ?3 AND state = 'delayed' AND position > ?4 UNION ALL
		SELECT min(position) FROM outlog_parked WHERE consumer = ?1 AND aggregate_type = ?2 AND aggregate_id = ?3 AND state = 'dead' AND position > ?4 AND 'dead' IN (BLOCKING))), 9223372036854775807)
	ORDER BY k.position LIMIT +?5`)

// Reschedule makes those due now that a clock scheduled which has since stepped back:
// they are further away than their own delay. It reads the times of all events that
// are due later.
func (q Queue) Reschedule(ctx context.Context, db *store.DB) error {
	now := db.Now().UnixMicro()
	var found bool
	err := db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1`+fromTooFar+`)`, q.Consumer, now).Scan(&found)
	if err != nil || !found {
		return err
	}
	return db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET next_attempt_at = ?2, delay_us = 0
			WHERE consumer = ?1 AND state IN ('retrying', 'delayed') AND next_attempt_at > ?2 + delay_us`, q.Consumer, now)
		return err
	})
}
