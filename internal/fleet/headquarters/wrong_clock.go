package headquarters

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"time"

	"outlog/store"
)

// clockTolerance is how far a stored time may lie in the future before it counts as wrong.
const clockTolerance = 10 * time.Second

// timeColumns lists the stored times that must not lie in the future.
var timeColumns = []struct{ table, name string }{
	{"fleet_logs", "seen_at"},
	{"fleet_logs", "began_at"},
	{"fleet_logs", "waits_since"},
	{"fleet_logs", "renamed_at"},
	{"fleet_tokens", "changed_at"},
	{"fleet_old_tokens", "rejected_at"},
	{"fleet_rejections", "rejected_at"},
	{"fleet_state", "opened_at"},
	{"fleet_state", "restored_at"},
}

// fixFutureTimestamps corrects the times that were stored while the clock was ahead. They would
// otherwise look recent until the clock reaches them.
func (h *Headquarters) fixFutureTimestamps(ctx context.Context) error {
	needsFix, err := hasTimestampsAfter(ctx, h.reader, h.db.Now().Add(clockTolerance))
	if err != nil {
		return err
	}
	if !needsFix {
		return nil
	}

	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		now := tx.Now()
		if err := fixFutureLastSeen(ctx, tx, now); err != nil {
			return err
		}

		// A log cannot have begun after its last request, so correct began_at first. The other statements
		// then set all remaining future times to now (?1).
		statements := []string{`UPDATE fleet_logs SET began_at = seen_at WHERE began_at > ?1`}
		for _, column := range timeColumns {
			statements = append(statements,
				fmt.Sprintf(`UPDATE %[1]s SET %[2]s = ?1 WHERE %[2]s > ?1`, column.table, column.name))
		}
		return execAll(ctx, tx, []any{now.UnixMicro()}, statements...)
	})
}

// hasTimestampsAfter reports whether any of timeColumns has a time after limit.
func hasTimestampsAfter(ctx context.Context, q store.Querier, limit time.Time) (found bool, err error) {
	var conditions []string
	for _, column := range timeColumns {
		conditions = append(conditions, fmt.Sprintf(`EXISTS (SELECT 1 FROM %s WHERE %s > ?1)`, column.table, column.name))
	}

	err = q.QueryRowContext(ctx, `SELECT `+strings.Join(conditions, " OR "), limit.UnixMicro()).Scan(&found)
	return found, err
}

// fixFutureLastSeen backdates each site log's last request (seen_at) that lies in the future. The
// true time is unknown, so it uses the later of two times:
//
//   - just over SilentAfter ago, so that the site shows as silent until its next request;
//   - just after the last request of the site's other logs, so that this log remains the most
//     recently seen one, which decides the site's state.
func fixFutureLastSeen(ctx context.Context, tx *store.Tx, now time.Time) error {
	const justAfterOtherLogs = `(
		SELECT coalesce(max(seen_at) + 1, 0) FROM fleet_logs
		WHERE site = l.site AND seen_at <= :now)`

	_, err := tx.ExecContext(ctx, `
		UPDATE fleet_logs AS l
		SET seen_at = max(:backdated, `+justAfterOtherLogs+`)
		WHERE seen_at > :now`,
		sql.Named("backdated", now.Add(-SilentAfter-time.Second).UnixMicro()),
		sql.Named("now", now.UnixMicro()))
	return err
}
