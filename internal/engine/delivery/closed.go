package delivery

import (
	"context"
	"database/sql"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// ClosedAmong returns those of the events that a target will not send unless an operator acts, because they are
// finished, dead or pruned. It returns none for a target that is not stored yet.
func ClosedAmong(ctx context.Context, q store.Querier, target string, eventIDs []string) ([]string, error) {
	query := `
		SELECT listed.value
		FROM outlog_consumers c
		CROSS JOIN json_each(?2) listed
		LEFT JOIN outbox o ON o.event_id = listed.value
		LEFT JOIN outlog_parked k ON k.consumer = ?1 AND k.event_id = listed.value
		WHERE c.name = ?1 AND CASE
			WHEN k.state IS NOT NULL THEN k.state = 'dead'
			ELSE o.position IS NULL OR o.position <= c.position OR ` + parked.IsFinishedOrParked + ` END`

	scan := func(rows *sql.Rows, eventID *string) error { return rows.Scan(eventID) }
	return store.All(ctx, q, scan, query, target, jsonList(eventIDs))
}
