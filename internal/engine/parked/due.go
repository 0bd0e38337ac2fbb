package parked

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"time"

	"outlog/internal/base/private"
	"outlog/outbox"
	"outlog/store"
)

// Item is a parked event with the small columns of its row of the log. Read its payload
// when its turn comes: there may be more than there is time for.
type Item struct {
	outbox.Record
	State        string
	Attempts     int           // failed ones so far
	FailedAt     time.Time     // when it last failed, zero if it has not
	FailingSince time.Time     // when it first failed, zero if it is not failing
	LastDelay    time.Duration // its last delay
	Cause        Cause
	Status       int // of its last failure
	Reason       string
	Missing      bool // the log does not hold it any more
}

const selectItems = `SELECT k.position, k.event_id, k.aggregate_type, k.aggregate_id, coalesce(o.aggregate_version, 0),
		coalesce(o.previous_position, 0), coalesce(o.type, ''), coalesce(o.schema_version, 0), coalesce(o.content_type, ''),
		k.state, k.attempts, k.failed_at, k.failing_since, 1000 * k.delay_us, k.cause, k.status, k.last_error, o.position IS NULL
	FROM outlog_parked k LEFT JOIN outbox o ON o.position = k.position AND o.event_id = k.event_id WHERE `

func queryItems(ctx context.Context, reader store.Querier, where string, args ...any) ([]Item, error) {
	return store.All(ctx, reader, func(rows *sql.Rows, i *Item) error {
		return rows.Scan(&i.Position, &i.EventID, &i.AggregateType, &i.AggregateID, &i.AggregateVersion, &i.Previous,
			&i.Type, &i.SchemaVersion, &i.ContentType, &i.State, &i.Attempts, microsScanner{&i.FailedAt}, microsScanner{&i.FailingSince}, &i.LastDelay, &i.Cause, &i.Status, &i.Reason, &i.Missing)
	}, selectItems+where, args...)
}

// TypePair joins an event type and an aggregate type into one string. The separator is a control
// character, which neither name may contain.
func TypePair(eventType, aggregateType string) string { return eventType + "\x1f" + aggregateType }

// CutTypePair splits the result of TypePair.
func CutTypePair(text string) (eventType, aggregateType string, isPair bool) {
	return strings.Cut(text, "\x1f")
}

// TypePairSQL is TypePair for SQL expressions.
func TypePairSQL(eventType, aggregateType string) string {
	return fmt.Sprintf(`(%s || char(31) || %s)`, eventType, aggregateType)
}

// matchesTypes returns the condition that the parked event k is one of the queue's; see Queue.Types.
func matchesTypes(k, types, except string) string {
	return fmt.Sprintf(`(%[2]s = '' OR coalesce((SELECT (e.type IN (SELECT value FROM json_each(%[2]s))) <> (%[4]s IN (SELECT value FROM json_each(%[2]s)))
		FROM outbox e WHERE e.position = %[1]s.position), 0) <> %[3]s)`, k, types, except, TypePairSQL("e.type", "e.aggregate_type"))
}

var (
	// Without the +, SQLite would compile the statement again for each run, to use the limit's value.
	whereDue = `k.consumer = ?1 AND k.event_id IN (
		SELECT * FROM (SELECT event_id FROM outlog_parked d WHERE consumer = ?1 AND state = 'retrying' AND next_attempt_at <= ?2 AND deaths < ?4 AND ` + matchesTypes("d", "?5", "?6") + ` ORDER BY next_attempt_at LIMIT +?3) UNION ALL
		SELECT * FROM (SELECT event_id FROM outlog_parked d WHERE consumer = ?1 AND state = 'delayed' AND next_attempt_at <= ?2 AND ` + matchesTypes("d", "?5", "?6") + ` ORDER BY next_attempt_at LIMIT +?3))
		ORDER BY k.position LIMIT +?3`
	selectNextDue = `SELECT min(at) FROM (SELECT (` + selectFirstDue(Retrying) + `) AS at UNION ALL SELECT (` + selectFirstDue(Delayed) + `))`
)

func selectFirstDue(state string) string {
	return `SELECT next_attempt_at FROM outlog_parked d WHERE consumer = ?1 AND state = '` + state + `' AND next_attempt_at IS NOT NULL AND ` + matchesTypes("d", "?2", "?3") + ` ORDER BY next_attempt_at LIMIT 1`
}

const fromScheduledTooLate = ` FROM outlog_parked INDEXED BY outlog_parked_due
	WHERE consumer = ?1 AND state IN ('retrying', 'delayed') AND next_attempt_at > ?2 AND next_attempt_at > ?2 + delay_us`

// Due returns up to limit events that have been due the longest, sorted by position. It omits
// suspected poison events; see NextSuspect.
func (q Queue) Due(ctx context.Context, reader store.Querier, now time.Time, limit int) ([]Item, error) {
	return queryItems(ctx, reader, whereDue, q.Consumer, q.dueCutoff(now).UnixMicro(), limit, q.crashLimit(), q.Types, q.ExcludeTypes)
}

// crashLimit returns the number of crashes at which Due stops returning an event.
func (q Queue) crashLimit() int {
	if q.OutOfProcess {
		return crashesUntilDead
	}
	return crashesUntilSuspect
}

// NewestUntried returns the newest due event that has never failed, or nil. It searches only the
// newest 4,096 events that are retrying. Only its position and id are set.
func (q Queue) NewestUntried(ctx context.Context, reader store.Querier, now time.Time) (*outbox.Record, error) {
	var event outbox.Record
	found, err := store.Found(reader.QueryRowContext(ctx, selectUntried, q.Consumer, now.UnixMicro(), untriedSearchLimit, crashesUntilSuspect, q.Types, q.ExcludeTypes), &event.EventID, &event.Position)
	if !found {
		return nil, err
	}
	return &event, nil
}

var selectUntried = `SELECT event_id, position FROM (SELECT event_id, position, failed_at, next_attempt_at, deaths FROM outlog_parked INDEXED BY outlog_parked_waiting
	WHERE consumer = ?1 AND state = 'retrying' ORDER BY position DESC LIMIT ?3) d WHERE failed_at = 0 AND next_attempt_at <= ?2 AND deaths < ?4 AND ` + matchesTypes("d", "?5", "?6") + ` LIMIT 1`

// HasUntried reports whether NewestUntried finds an event, or a delayed event is due.
func (q Queue) HasUntried(ctx context.Context, reader store.Querier, now time.Time) (bool, error) {
	event, err := q.NewestUntried(ctx, reader, now)
	if err != nil {
		return event != nil, err
	}
	if event != nil {
		return event != nil, nil
	}
	return store.Found(reader.QueryRowContext(ctx, `SELECT 1 FROM outlog_parked WHERE consumer = ? AND state = 'delayed' AND next_attempt_at <= ? LIMIT 1`,
		q.Consumer, now.UnixMicro()), new(int))
}

// NextFailed returns the next event after a position that has failed and may be retried now. It
// wraps around at the end, and returns nil if there is no such event. It omits suspects.
func (q Queue) NextFailed(ctx context.Context, reader store.Querier, now time.Time, after int64) (*Item, error) {
	found, err := queryItems(ctx, reader, q.queryText(whereNextFailed), q.Consumer, q.dueCutoff(now).UnixMicro(), after, q.crashLimit())
	switch {
	case err != nil:
		return nil, err
	case len(found) > 0:
		return &found[0], nil
	case after > 0:
		return q.NextFailed(ctx, reader, now, 0)
	}
	return nil, nil
}

var whereNextFailed = orderedQueryOf(`k.consumer = ?1 AND k.event_id = (SELECT event_id FROM outlog_parked d INDEXED BY outlog_parked_waiting
	WHERE consumer = ?1 AND state = 'retrying' AND position > ?3 AND next_attempt_at <= ?2 AND failed_at > 0 AND deaths < ?4
	  AND NOT ` + isOutOfOrder("d") + ` ORDER BY position LIMIT 1)`)

// RetryFailedSince ends the backoff of the events that began to fail at or after since. An event
// keeps a delay that its receiver or handler has asked for.
func (q Queue) RetryFailedSince(ctx context.Context, db *store.DB, since time.Time) error {
	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_parked INDEXED BY outlog_parked_failing SET next_attempt_at = ?3, delay_us = 0
			WHERE consumer = ?1 AND failing_since > 0 AND failing_since >= ?2 AND state = 'retrying' AND cause = 'failed' AND next_attempt_at > ?3`,
			q.Consumer, since.UnixMicro(), tx.Now().UnixMicro())
		return err
	})
}

// Get returns a list with the event, or an empty list if the event is not parked.
func (q Queue) Get(ctx context.Context, reader store.Querier, eventID string) ([]Item, error) {
	return queryItems(ctx, reader, `k.consumer = ? AND k.event_id = ?`, q.Consumer, eventID)
}

// NextDue returns when the earliest event is due. It returns the zero time if no event is
// scheduled, or none before DueBy.
func (q Queue) NextDue(ctx context.Context, reader store.Querier) (time.Time, error) {
	var at any
	err := reader.QueryRowContext(ctx, selectNextDue, q.Consumer, q.Types, q.ExcludeTypes).Scan(&at)
	return q.dueTime(at), err
}

// dueTime converts the result of selectNextDue.
func (q Queue) dueTime(micros any) time.Time {
	if at, ok := micros.(int64); ok && q.dueCutoff(time.UnixMicro(at)).Equal(time.UnixMicro(at)) {
		return time.UnixMicro(at)
	}
	return time.Time{}
}

// BlockedAfter returns up to limit blocked events of an aggregate after a position, in log order. It
// stops before an event in any other state that blocks them.
func (q Queue) BlockedAfter(ctx context.Context, reader store.Querier, a outbox.Aggregate, after int64, limit int) ([]Item, error) {
	return queryItems(ctx, reader, q.queryText(whereBlockedAfter), q.Consumer, a.Type, a.ID, after, limit)
}

const isBlockedAfter = `k.consumer = ?1 AND k.aggregate_type = ?2 AND k.aggregate_id = ?3 AND k.state = 'blocked' AND k.position > ?4
	AND k.position < coalesce((SELECT min(position) FROM outlog_parked INDEXED BY outlog_parked_aggregate
		WHERE consumer = ?1 AND aggregate_type = ?2 AND aggregate_id = ?3 AND state IN (BLOCKING) AND position > ?4), 9223372036854775807)
	ORDER BY k.position LIMIT +?5`

var whereBlockedAfter = orderedQueryOf(isBlockedAfter)

// RescheduleAfterClockJump makes events due that were scheduled before the clock was set back. It
// recognises them by a due time that is further away than their whole delay. It reads the due time
// of every scheduled event.
func (q Queue) RescheduleAfterClockJump(ctx context.Context, db *store.DB) error {
	now := db.Now().UnixMicro()
	var found bool
	err := private.Reader(db).QueryRowContext(ctx, `SELECT EXISTS (SELECT 1`+fromScheduledTooLate+`)`, q.Consumer, now).Scan(&found)
	if err != nil {
		return err
	}
	if !found {
		return nil
	}

	return db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET next_attempt_at = ?2, delay_us = 0
			WHERE consumer = ?1 AND state IN ('retrying', 'delayed') AND next_attempt_at > ?2 + delay_us`, q.Consumer, now)
		return err
	})
}
