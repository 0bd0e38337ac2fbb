package outbox

import (
	"context"
	"fmt"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/received"
	"outlog/internal/base/relayrow"
	"outlog/store"
)

// consistencyChecks are the log's checks for store.DB.Verify.
var consistencyChecks = []store.Check{{
	Name: "contiguous versions",
	Run:  checkVersions,
}, {Name: damage.ChecksumCheck, Run: verifyChecksums}}

// checkVersions detects events that were removed other than by pruning. Each event is referenced
// either by its aggregate's next event or by outlog_aggregates, so it checks both references.
func checkVersions(ctx context.Context, q store.Querier) (string, error) {
	if err := checkPreviousEvents(ctx, q); err != nil {
		return "", err
	}
	if err := checkLastEvents(ctx, q); err != nil {
		return "", err
	}

	const query = `SELECT (SELECT count(*) FROM outbox), (SELECT count(*) FROM outlog_aggregates)`
	var events, aggregates int64
	err := q.QueryRowContext(ctx, query).Scan(&events, &aggregates)
	return human.Count(events, "event", "events") + " of " + human.Count(aggregates, "aggregate", "aggregates"), err
}

// checkPreviousEvents checks that each event points to the previous version of its aggregate,
// unless that version may have been pruned. A mirror can lack versions or have them out of order,
// so there any event of the same aggregate is accepted.
func checkPreviousEvents(ctx context.Context, q store.Querier) error {
	const query = `
		SELECT o.position, o.aggregate_version
		FROM outbox o
		LEFT JOIN outbox p ON p.position = o.previous_position, outlog_meta m
		WHERE CASE
			WHEN o.previous_position <= m.pruned_through AND o.previous_position > 0
				THEN 0
			WHEN ` + relayrow.IsMirrorSQL + `
				THEN o.previous_position > 0
					AND (p.aggregate_type, p.aggregate_id) IS NOT (o.aggregate_type, o.aggregate_id)
			WHEN o.previous_position = 0
				THEN o.aggregate_version <> 1
			ELSE (p.aggregate_type, p.aggregate_id, p.aggregate_version)
				IS NOT (o.aggregate_type, o.aggregate_id, o.aggregate_version - 1)
			END
		LIMIT 1`

	var position, version int64
	isBroken, err := store.Found(q.QueryRowContext(ctx, query), &position, &version)
	if err != nil {
		return err
	}
	if isBroken {
		return fmt.Errorf("event at position %d has version %d, but the event before it is missing", position, version)
	}
	return nil
}

// checkLastEvents checks that each aggregate's last event exists, unless it may have been pruned.
func checkLastEvents(ctx context.Context, q store.Querier) error {
	const query = `
		SELECT a.aggregate_type, a.aggregate_id, a.last_position
		FROM outlog_aggregates a
		LEFT JOIN outbox o ON o.position = a.last_position, outlog_meta m
		WHERE a.last_position > m.pruned_through
			AND (o.aggregate_type, o.aggregate_id, o.aggregate_version)
				IS NOT (a.aggregate_type, a.aggregate_id, a.version)
		LIMIT 1`

	var aggregate Aggregate
	var position int64
	isMissing, err := store.Found(q.QueryRowContext(ctx, query), &aggregate.Type, &aggregate.ID, &position)
	if err != nil {
		return err
	}
	if isMissing {
		return fmt.Errorf("the last event of %s %s, at position %d, is missing",
			aggregate.Type, received.AggregateID(aggregate.ID), position)
	}
	return nil
}
