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

// TypePair returns the text that stands for the events of one type and one aggregate type. Neither name
// may contain the control character between them.
func TypePair(eventType, aggregateType string) string { return eventType + "\x1f" + aggregateType }

// CutTypePair undoes Pair.
func CutTypePair(text string) (eventType, aggregateType string, isPair bool) {
	return strings.Cut(text, "\x1f")
}

// TypePairSQL is Pair for SQL expressions.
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

// Due returns up to limit events that are due, those that have been due the longest,
// in log order. Suspects are not among them.
func (q Queue) Due(ctx context.Context, reader store.Querier, now time.Time, limit int) ([]Item, error) {
	return queryItems(ctx, reader, whereDue, q.Consumer, q.dueCutoff(now).UnixMicro(), limit, q.crashLimit(), q.Types, q.ExcludeTypes)
}

// crashLimit returns the number of deaths from which an event is not due like any other.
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

// NextFailed returns the first due event after a position that has failed, and whose turn it is. After
// the last one it returns the first again, and nil if there is none. Suspects are not among them.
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

// RetryFailedSince makes the events due now that first failed at or after since and wait out their own
// back-off. Events whose delay a receiver or handler has named keep it.
func (q Queue) RetryFailedSince(ctx context.Context, db *store.DB, since time.Time) error {
	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_parked INDEXED BY outlog_parked_failing SET next_attempt_at = ?3, delay_us = 0
			WHERE consumer = ?1 AND failing_since > 0 AND failing_since >= ?2 AND state = 'retrying' AND cause = 'failed' AND next_attempt_at > ?3`,
			q.Consumer, since.UnixMicro(), tx.Now().UnixMicro())
		return err
	})
}

// Get returns a parked event, none if it is not parked.
func (q Queue) Get(ctx context.Context, reader store.Querier, eventID string) ([]Item, error) {
	return queryItems(ctx, reader, `k.consumer = ? AND k.event_id = ?`, q.Consumer, eventID)
}

// NextDue returns when the earliest event is due, the zero time if none is, or none by DueBy.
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

// BlockedAfter returns up to limit events of an aggregate that are blocked after position
// after, in log order, up to the first that waits for something else too.
func (q Queue) BlockedAfter(ctx context.Context, reader store.Querier, a outbox.Aggregate, after int64, limit int) ([]Item, error) {
	return queryItems(ctx, reader, q.queryText(whereBlockedAfter), q.Consumer, a.Type, a.ID, after, limit)
}

const isBlockedAfter = `k.consumer = ?1 AND k.aggregate_type = ?2 AND k.aggregate_id = ?3 AND k.state = 'blocked' AND k.position > ?4
	AND k.position < coalesce((SELECT min(position) FROM outlog_parked INDEXED BY outlog_parked_aggregate
		WHERE consumer = ?1 AND aggregate_type = ?2 AND aggregate_id = ?3 AND state IN (BLOCKING) AND position > ?4), 9223372036854775807)
	ORDER BY k.position LIMIT +?5`

var whereBlockedAfter = orderedQueryOf(isBlockedAfter)

// RescheduleAfterClockJump makes those due now that a clock scheduled which has since stepped back:
// they are further away than their own delay. It reads the times of all events that
// are due later.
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
