package delivery

import (
	"context"

	"outlog/internal/base/received"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// selectKeys selects the ids under which an aggregate is stored: its own, and one for each service that has sent
// events with that id. Both arguments are SQL expressions.
func selectKeys(aggregateType, aggregateID string) string {
	return `SELECT ` + aggregateID + ` UNION SELECT a.aggregate_id FROM outlog_aggregates a
		WHERE a.aggregate_type = ` + aggregateType + ` AND ` + received.MatchesSQL("a.aggregate_id", aggregateID)
}

// withFirstParked defines the table first_parked. For the aggregate ?1, ?2, it has the first parked
// row in each state at each consumer and relay. Each row costs one search of an index.
var withFirstParked = `
	WITH readers (name) AS (SELECT name FROM outlog_consumers UNION ALL VALUES ('relay'), ('relay:upstream')),
	states (name) AS (VALUES ('blocked'), ('dead'), ('delayed'), ('retrying'), ('running')),
	keys (id) AS (` + selectKeys("?1", "?2") + `),
	first_parked AS (
		SELECT k.*
		FROM readers
		CROSS JOIN states
		CROSS JOIN keys
		CROSS JOIN outlog_parked k ON k.consumer = readers.name AND k.event_id = (
			SELECT event_id
			FROM outlog_parked INDEXED BY outlog_parked_aggregate
			WHERE aggregate_type = ?1 AND aggregate_id = keys.id AND consumer = readers.name AND state = states.name
			ORDER BY position
			LIMIT 1))`

// Blockers returns the ids of the events below a position that block an aggregate at any consumer
// or relay, in log order. They include the aggregate's first dead event, even if it blocks nothing.
func Blockers(ctx context.Context, q store.Querier, a outbox.Aggregate, below int64) ([]string, error) {
	// first_parked has the aggregate's first parked event in each state, at each consumer and relay.
	// If that event is blocked itself, the query returns the event that blocks it.
	return store.All(ctx, q, scanOne[string], withFirstParked+`
		SELECT o.event_id
		FROM first_parked f
		CROSS JOIN outbox o ON o.event_id = iif(f.state = 'blocked', `+parked.FirstBlocker("f")+`, f.event_id)
		WHERE o.position < ?3
		GROUP BY o.position
		ORDER BY o.position`, a.Type, a.ID, below)
}
