package admin

import (
	"context"
	"fmt"

	"outlog/internal/engine/health"
	"outlog/store"
)

// ReadRecent counts what a target has delivered and what its when has skipped, among the 10,000
// events up to its cursor. It costs two look-ups for each, which is why ReadStatus leaves it out.
func ReadRecent(ctx context.Context, q store.Querier, name string) (*health.Recent, error) {
	var r health.Recent
	err := q.QueryRowContext(ctx, `SELECT count(*) FILTER (WHERE i.applied_at <> 0), count(*) FILTER (WHERE i.applied_at = 0)
		FROM (SELECT event_id FROM outbox WHERE position <= (SELECT position FROM outlog_consumers WHERE name = ?1) ORDER BY position DESC LIMIT ?2) o
		CROSS JOIN outlog_inbox i ON i.consumer = ?1 AND i.event_id = o.event_id
		WHERE NOT EXISTS (SELECT 1 FROM outlog_attempts h WHERE h.consumer = ?1 AND h.event_id = o.event_id AND h.outcome = 'discarded')`,
		name, countedRows).Scan(&r.Delivered, &r.Skipped)
	if err != nil {
		return nil, fmt.Errorf("count the recent deliveries of %s: %w", name, err)
	}
	return &r, nil
}

// AddRecent sets Recent for each target of `outlog run`.
func (s *Status) AddRecent(ctx context.Context, q store.Querier) (err error) {
	for i := 0; s.Run && i < len(s.Consumers) && err == nil; i++ {
		s.Consumers[i].Recent, err = ReadRecent(ctx, q, s.Consumers[i].Name)
	}
	return err
}
