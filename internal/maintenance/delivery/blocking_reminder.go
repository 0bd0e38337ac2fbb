package delivery

import (
	"context"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// FindBlockingReminder returns the id of a consumer's delayed event that is due after a time, and blocks an
// undelayed one. It may read all blocked events.
func FindBlockingReminder(
	ctx context.Context, q store.Querier, consumer string, dueAfter time.Time,
) (eventID string, found bool, err error) {
	// k is a blocked event, and d is the reminder. An event that a receiver has postponed has a cause.
	query := `
		SELECT d.event_id FROM outlog_parked k INDEXED BY outlog_parked_due
		CROSS JOIN outbox o ON o.position = k.position
		CROSS JOIN outlog_parked d INDEXED BY outlog_parked_aggregate ON ` + parked.Blocks("d", "k") + `
		WHERE k.consumer = ?1 AND k.state = 'blocked' AND NOT ` + parked.HasNotBefore + `
			AND d.state = 'delayed' AND d.cause = '' AND d.next_attempt_at > ?2
			AND NOT EXISTS (SELECT 1 FROM outlog_superseded WHERE position = d.position)
		LIMIT 1`

	found, err = store.Found(q.QueryRowContext(ctx, query, consumer, dueAfter.UnixMicro()), &eventID)
	return eventID, found, err
}
