package health

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/base/logrow"
	"outlog/store"
)

// ReadHead returns the position of the newest event, even if that event has been pruned.
func ReadHead(ctx context.Context, q store.Querier) (head int64, err error) {
	return logrow.Head(ctx, q)
}

// OldestPendingAge returns the age of the first event after a cursor. It returns 0 if there is no
// such event, or if the database cannot be read. It reads one row.
func OldestPendingAge(ctx context.Context, q store.Querier, cursor int64, now time.Time) time.Duration {
	const query = `SELECT created_at FROM outbox WHERE position > ? ORDER BY position LIMIT 1`

	var createdAt int64
	if err := q.QueryRowContext(ctx, query, cursor).Scan(&createdAt); err != nil {
		return 0
	}
	return max(0, now.Sub(time.UnixMicro(createdAt))) // The writer's clock may have been ahead.
}

// NullTime converts a column of microseconds to UTC; NULL becomes nil.
func NullTime(micros sql.Null[int64]) *time.Time {
	if !micros.Valid {
		return nil
	}
	return timeOrNil(time.UnixMicro(micros.V))
}
