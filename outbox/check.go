package outbox

import (
	"context"
	"fmt"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/store"
)

// consistencyChecks are the log's checks for store.DB.Verify.
var checks = []store.Check{{
	Name: "contiguous versions",
	Run:  checkVersions,
}, {Name: damage.ChecksumCheck, Run: checkSums}}

// checkVersions proves that above the prune horizon each event follows the one
// before it of its aggregate, and that each aggregate ends where
// outlog_aggregates says. A removed row breaks one or the other. A mirror need
// not have all versions, nor in their order.
func checkVersions(ctx context.Context, q store.Querier) (string, error) {
	var position, version int64
	found, err := store.Found(q.QueryRowContext(ctx, `
SELECT o.position, o.aggregate_version
  FROM outbox o LEFT JOIN outbox p ON p.position = o.previous_position, outlog_meta m
 WHERE CASE WHEN o.previous_position <= m.pruned_through AND o.previous_position > 0 THEN 0
            WHEN `+isMirror+` THEN o.previous_position > 0 AND
                 (p.aggregate_type, p.aggregate_id) IS NOT (o.aggregate_type, o.aggregate_id)
            WHEN o.previous_position = 0 THEN o.aggregate_version <> 1
            ELSE (p.aggregate_type, p.aggregate_id, p.aggregate_version) IS NOT
                 (o.aggregate_type, o.aggregate_id, o.aggregate_version - 1) END
 LIMIT 1`), &position, &version)
	if found {
		err = fmt.Errorf("event at position %d has version %d, but the event before it is missing", position, version)
	}
	if err != nil {
		return "", err
	}
	var a Aggregate
	found, err = store.Found(q.QueryRowContext(ctx, `
SELECT a.aggregate_type, a.aggregate_id, a.last_position
  FROM outlog_aggregates a LEFT JOIN outbox o ON o.position = a.last_position, outlog_meta m
 WHERE a.last_position > m.pruned_through
   AND (o.aggregate_type, o.aggregate_id, o.aggregate_version) IS NOT (a.aggregate_type, a.aggregate_id, a.version)
 LIMIT 1`), &a.Type, &a.ID, &position)
	if found {
		err = fmt.Errorf("the last event of %s %s, at position %d, is missing", a.Type, a.ID, position)
	}
	if err != nil {
		return "", err
	}
	var events, aggregates int64
	err = q.QueryRowContext(ctx, `SELECT (SELECT count(*) FROM outbox), (SELECT count(*) FROM outlog_aggregates)`).Scan(&events, &aggregates)
	return human.Count(events, "event", "events") + " of " + human.Count(aggregates, "aggregate", "aggregates"), err
}
