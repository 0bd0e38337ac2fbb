package delivery

import (
	"context"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// StoppedAt adds the event to a consumer's last attempt, if an Apply handler has reported an outage
// there. Otherwise it returns nil. Such an event stays where it is, and is in no list of failing events.
func StoppedAt(ctx context.Context, q store.Querier, name string, last parked.Response) (*parked.Response, error) {
	const query = `
		SELECT r.event_id, r.position
		FROM outlog_consumers c,
			(SELECT * FROM outlog_responses WHERE consumer = ?1 AND failed = 1 ORDER BY seq DESC LIMIT 1) r
			LEFT JOIN outlog_parked k ON k.consumer = ?1 AND k.event_id = r.event_id
		WHERE c.name = ?1 AND NOT c.resendable AND r.at >= ?2 AND coalesce(k.failed_at = 0, r.position > c.position)`

	if !last.Failed {
		return nil, nil
	}

	found, err := store.Found(q.QueryRowContext(ctx, query, name, last.At.UnixMicro()), &last.EventID, &last.Position)
	if !found {
		return nil, err
	}
	return &last, nil
}
