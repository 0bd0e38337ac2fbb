package delivery

import (
	"context"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// NameUnsent returns the ids of the events that a site's log holds for headquarters, separated by
// spaces: at most n of those that are parked up to a position, the first n after it, and the last
// n. It also returns how many are parked up to the position, in any state.
func NameUnsent(ctx context.Context, q store.Querier, cursor int64, n int) (ids string, nParked int64, err error) {
	err = q.QueryRowContext(ctx, `WITH aside AS (SELECT event_id, position FROM outlog_parked WHERE consumer = ?2 AND position <= ?1)
		SELECT coalesce(group_concat(event_id, ' '), ''), (SELECT count(*) FROM aside) FROM (
			SELECT * FROM (SELECT event_id FROM aside ORDER BY position LIMIT ?3)
			UNION SELECT * FROM (SELECT event_id FROM outbox WHERE position > ?1 ORDER BY position LIMIT ?3)
			UNION SELECT * FROM (SELECT event_id FROM outbox WHERE position > ?1 ORDER BY position DESC LIMIT ?3))`,
		cursor, parked.Upstream, n).Scan(&ids, &nParked)
	return ids, nParked, err
}
