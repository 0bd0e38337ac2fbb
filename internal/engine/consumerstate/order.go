package consumerstate

import (
	"context"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// A held event blocks nothing, so newer events of its aggregate may run until the moment in which it is sent. Its
// order is therefore decided then, and not when an operator retries it.

// PutInOrder decides about a due event with parked.Item.IsOrderPending, and about the other such events of its aggregate.
// It holds those that are overtaken. The others go behind the unread events before them. It reports whether the
// event may be sent now.
//
// The caller must have stored all results of the aggregate, and have none of its events in flight.
func PutInOrder(ctx context.Context, tx *store.Tx, queue parked.Queue, event *outbox.Record) (isNext bool, err error) {
	finished, err := NewestFinishedAfter(ctx, tx, queue.Consumer, event.Aggregate(), event.Position)
	if err != nil {
		return false, err
	}
	lastInOrder, err := queue.EndPendingOrder(ctx, tx, event.Aggregate(), finished)
	if err != nil {
		return false, err
	}

	unread, err := unreadBefore(ctx, tx, queue.Consumer, lastInOrder)
	if err != nil {
		return false, err
	}
	if err := queue.ParkBlocked(ctx, tx, unread); err != nil {
		return false, err
	}

	if finished > 0 {
		_, err := queue.UnblockNext(ctx, tx, event.Aggregate())
		return false, err
	}
	isBlocked, err := queue.BlockIfOutOfOrder(ctx, tx, event)
	return !isBlocked, err
}

// NewestFinishedAfter returns the position of the newest event of an aggregate that a consumer has finished, or 0 if
// that is not after a position. It reads the aggregate's later events.
func NewestFinishedAfter(ctx context.Context, q store.Querier, name string, a outbox.Aggregate, after int64) (position int64, err error) {
	query := `
		WITH RECURSIVE newer (position) AS (
			SELECT last_position FROM outlog_aggregates WHERE aggregate_type = ?2 AND aggregate_id = ?3 AND last_position > ?4
			UNION ALL
			SELECT ` + previousPositionSQL + ` AS previous FROM newer CROSS JOIN outbox o USING (position) WHERE previous > ?4)
		SELECT o.position FROM newer CROSS JOIN outbox o USING (position) CROSS JOIN outlog_consumers c
		WHERE c.name = ?1 AND o.position <= max(c.position, c.ahead_through) AND ` + ResultSQL + ` IS NOT NULL
		LIMIT 1`

	_, err = store.Found(q.QueryRowContext(ctx, query, name, a.Type, a.ID, after), &position)
	return position, err
}

// previousPositionSQL is the position of the event before o in its aggregate. A mirror lacks the events that the stream
// has refused, and only then is the log searched.
const previousPositionSQL = `iif(o.previous_position = 0 OR EXISTS (SELECT 1 FROM outbox WHERE position = o.previous_position),
	o.previous_position,
	(SELECT max(position) FROM outbox
		WHERE position < o.previous_position AND aggregate_id = o.aggregate_id AND aggregate_type = o.aggregate_type))`

// unreadBefore returns the events before a position, and of the same aggregate, that a consumer has yet to read.
func unreadBefore(ctx context.Context, tx *store.Tx, name string, position int64) ([]int64, error) {
	query := `
		WITH RECURSIVE older (position) AS (
			SELECT ?2
			UNION ALL
			SELECT ` + previousPositionSQL + ` AS previous FROM older CROSS JOIN outbox o USING (position)
			WHERE previous > (SELECT position FROM outlog_consumers WHERE name = ?1))
		SELECT o.position FROM older CROSS JOIN outbox o USING (position)
		WHERE ` + HasRouteSQL + ` AND NOT ` + parked.IsFinishedOrParked

	return store.All(ctx, tx, scanPosition, query, name, position)
}
