package outbox

import "context"

// StampAt identifies the event at a position. After a restore, the position may have another event, or none.
// eventID is empty if it has none. createdAt is in Unix microseconds. prunedThrough is from the same snapshot.
func (l *Engine) StampAt(ctx context.Context, position int64) (eventID string, createdAt, prunedThrough int64, err error) {
	const query = `
		SELECT coalesce(o.event_id, ''), coalesce(o.created_at, 0), pruned_through
		FROM outlog_meta LEFT JOIN outbox o ON o.position = ?`

	err = l.reader.QueryRowContext(ctx, query, position).Scan(&eventID, &createdAt, &prunedThrough)
	return eventID, createdAt, prunedThrough, err
}
