package delivery

import (
	"context"
	"database/sql"

	"outlog/consumer"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// ConsumerEntry describes an event at a consumer or relay that has parked it, or has a history of
// it.
type ConsumerEntry struct {
	Consumer    string
	State       string // one of ParkedStates, or "" if the event is no longer parked
	Attempts    int
	Fingerprint string
}

// ConsumerEntries lists the consumers and relays that have parked an event, or have a history of
// attempts for it, with the event's state at each. If consumer is not empty, it lists only that one.
func ConsumerEntries(ctx context.Context, q store.Querier, eventID, consumer string) ([]ConsumerEntry, error) {
	const query = `
		SELECT p.consumer, coalesce(k.state, ''), coalesce(k.attempts, 0), coalesce(k.fingerprint, '')
		FROM (
			SELECT name AS consumer FROM outlog_consumers
			UNION VALUES ('relay'), ('relay:upstream')
			UNION SELECT consumer FROM outlog_attempts WHERE event_id = ?1) p
		LEFT JOIN outlog_parked k ON k.consumer = p.consumer AND k.event_id = ?1
		WHERE (?2 = '' OR p.consumer = ?2)
			AND (k.event_id IS NOT NULL
				OR EXISTS (SELECT 1 FROM outlog_discards d WHERE d.consumer = p.consumer AND d.event_id = ?1)
				OR EXISTS (SELECT 1 FROM outlog_attempts h WHERE h.consumer = p.consumer AND h.event_id = ?1))
		ORDER BY p.consumer`

	scan := func(rows *sql.Rows, e *ConsumerEntry) error {
		return rows.Scan(&e.Consumer, &e.State, &e.Attempts, &e.Fingerprint)
	}
	return store.All(ctx, q, scan, query, eventID, consumer)
}

// ReadParkedEvent returns an event's parked row at a consumer or relay, or nil if it is not parked.
func ReadParkedEvent(ctx context.Context, q store.Querier, name, eventID string) (*consumer.Parked, error) {
	const query = `
		SELECT state, attempts, last_error, CASE WHEN state IN ('retrying', 'delayed') THEN next_attempt_at END
		FROM outlog_parked
		WHERE consumer = ? AND event_id = ?`

	var event consumer.Parked
	var nextAttemptAt sql.Null[int64]
	result := q.QueryRowContext(ctx, query, name, eventID)
	found, err := store.Found(result, &event.State, &event.Attempts, &event.LastError, &nextAttemptAt)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, nil
	}

	event.NextAttemptAt = fromNullMicros(nextAttemptAt)
	return &event, nil
}

// CountBlockedBy returns how many events wait behind the given event.
func CountBlockedBy(ctx context.Context, q store.Querier, consumer string, event *outbox.Record) (count int64, err error) {
	// k is the given event, and b an event that it blocks.
	query := `
		SELECT count(*)
		FROM outlog_parked k
		CROSS JOIN outlog_parked b INDEXED BY outlog_parked_aggregate ON ` + parked.Blocks("k", "b") + `
		WHERE k.consumer = ?1 AND k.event_id = ?2`

	err = q.QueryRowContext(ctx, query, consumer, event.EventID).Scan(&count)
	return count, err
}

// FirstBlocker returns the id, the position and the last error of the first event that blocks the
// given event. It returns nil if the event is not blocked.
func FirstBlocker(
	ctx context.Context, q store.Querier, consumer string, event *outbox.Record,
) (_ *EventRef, lastError string, err error) {
	query := `
		SELECT blocker.event_id, blocker.position, blocker.last_error
		FROM outlog_parked blocked
		CROSS JOIN outlog_parked blocker
			ON blocker.consumer = ?1 AND blocker.event_id = ` + parked.FirstBlocker("blocked") + `
		WHERE blocked.consumer = ?1 AND blocked.event_id = ?2`

	var blocker EventRef
	result := q.QueryRowContext(ctx, query, consumer, event.EventID)
	found, err := store.Found(result, &blocker.EventID, &blocker.Position, &lastError)
	if err != nil {
		return nil, "", err
	}
	if !found {
		return nil, "", nil
	}
	return &blocker, lastError, nil
}

// ParkedIDs searches the parked events of all consumers, and returns up to limit ids that begin
// with prefix.
func ParkedIDs(ctx context.Context, q store.Querier, prefix string, limit int) ([]string, error) {
	// The tilde sorts after every character of an id.
	const query = `
		SELECT DISTINCT event_id
		FROM outlog_consumers c
		CROSS JOIN outlog_parked k ON k.consumer = c.name
		WHERE event_id > ?1 AND event_id < ?1 || '~'
		LIMIT ?2`

	return store.All(ctx, q, scanOne[string], query, prefix, limit)
}

// IsUntried reports whether a consumer or relay has yet to make its first attempt for the event at
// a position. For a relay, it is true only if the event is parked.
func IsUntried(ctx context.Context, q store.Querier, name string, position int64) (isUntried bool, err error) {
	// Either the consumer has not read the event yet, or it has parked it without an attempt.
	query := `
		SELECT EXISTS (SELECT 1` + fromConsumerAndLogWhere + `o.position = ?2 AND ` + isUnreadSQL + `)
			OR EXISTS (
				SELECT 1 FROM outlog_parked
				WHERE consumer = ?1
					AND event_id = (SELECT event_id FROM outbox WHERE position = ?2)
					AND (` + parked.IsUntried + `) IS TRUE)`

	err = q.QueryRowContext(ctx, query, name, position).Scan(&isUntried)
	return isUntried, err
}
