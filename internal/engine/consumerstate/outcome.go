package consumerstate

import (
	"context"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file reads what consumers have done with one event.

// SelectOutcomes selects the fields of each consumer.Outcome for the event with id ?1, position ?2 and type ?3. Old
// inbox rows are deleted, so an event below the cursor counts as applied unless a row says otherwise.
var SelectOutcomes = `
	SELECT c.name,
		CASE
			WHEN k.event_id IS NOT NULL THEN 'parked'
			WHEN EXISTS (
				SELECT 1 FROM outlog_attempts h
				WHERE h.consumer = c.name AND h.event_id = ?1 AND h.outcome = 'discarded') THEN 'discarded'
			WHEN i.applied_at IN (0, ` + parked.LeftOut + `) THEN 'skipped'
			WHEN i.event_id IS NOT NULL THEN 'applied'
			WHEN EXISTS (
				SELECT 1 FROM outlog_skips s
				WHERE s.consumer = c.name AND (s.type IN ('', ?3) OR ?3 GLOB s.type)
					AND ?2 > s.after_position AND ?2 <= s.through_position) THEN 'skipped'
			WHEN ?2 <= c.start_position OR NOT ` + RoutesEvent("o", "c.types") + ` THEN 'passed_over'
			WHEN ?2 <= c.position THEN 'applied'
			ELSE 'pending'
		END,
		i.applied_at, k.state, k.attempts, k.last_error,
		CASE WHEN k.state IN ('retrying', 'delayed') THEN k.next_attempt_at END
	FROM outlog_consumers c
	CROSS JOIN (
		SELECT ?3 AS type, coalesce((SELECT aggregate_type FROM outbox WHERE position = ?2), '') AS aggregate_type) o
	LEFT JOIN outlog_inbox i ON i.consumer = c.name AND i.event_id = ?1
	LEFT JOIN outlog_parked k ON k.consumer = c.name AND k.event_id = ?1
	ORDER BY c.name`

// Front is the parked event that the others of its aggregate wait for.
type Front struct {
	State     parked.State
	Attempts  int64
	LastError string
}

// Progress says how far a consumer is with one event.
type Progress struct {
	Cursor         int64        // -1 if the consumer has never run
	IsHandledAhead bool         // The event is finished or parked, and may lie after the cursor.
	State          parked.State // "" unless the event is parked
	Front          Front        // zero unless the event is parked
}

// ReadProgress returns a consumer's progress with the event at a position.
func ReadProgress(ctx context.Context, q store.Querier, name string, position int64) (p Progress, err error) {
	// `k` is the event's parked row, if it has one. `head` is the front of its aggregate's queue:
	// the first event that blocks it, or the event itself if it is not blocked.
	query := `
		SELECT coalesce((SELECT position FROM outlog_consumers WHERE name = ?1), -1),
			coalesce(k.state, ''), coalesce(head.state, ''), coalesce(head.attempts, 0), coalesce(head.last_error, ''),
			EXISTS (
				SELECT 1 FROM outlog_consumers c, outbox o
				WHERE c.name = ?1 AND c.ahead_through >= ?2 AND o.position = ?2 AND ` + parked.IsFinishedOrParked + `)
		FROM (SELECT 1)
		LEFT JOIN outlog_parked k
			ON k.consumer = ?1 AND k.event_id = (SELECT event_id FROM outbox WHERE position = ?2)
		LEFT JOIN outlog_parked head
			ON head.consumer = ?1 AND head.event_id = iif(k.state <> 'blocked', k.event_id, ` + parked.FirstBlocker("k") + `)`

	row := q.QueryRowContext(ctx, query, name, position)
	err = row.Scan(&p.Cursor, &p.State, &p.Front.State, &p.Front.Attempts, &p.Front.LastError, &p.IsHandledAhead)
	return p, err
}

// ReadFrontOfUnrouted returns the first parked event that would block an event, if the consumer has no route for that.
func ReadFrontOfUnrouted(ctx context.Context, q store.Querier, name string, position int64) (front Front, found bool, err error) {
	query := `
		SELECT e.state, e.attempts, e.last_error
		FROM outlog_consumers c CROSS JOIN outbox o CROSS JOIN outlog_parked e INDEXED BY outlog_parked_aggregate
		WHERE c.name = ?1 AND o.position = ?2 AND NOT ` + RoutesEvent("o", "c.types") + `
			AND e.aggregate_id = o.aggregate_id AND e.aggregate_type = o.aggregate_type AND e.consumer = ?1
			AND e.state IN ('blocked', 'dead', 'delayed', 'retrying', 'running') AND e.position < ?2
			AND ` + parked.CanBlock("e") + `
		ORDER BY e.position
		LIMIT 1`

	found, err = store.Found(q.QueryRowContext(ctx, query, name, position), &front.State, &front.Attempts, &front.LastError)
	return front, found, err
}
