package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A timer is no delivery yet. It is counted and listed at the consumers that take its type now, although
// those that take it when it is due will get it. A reminder in the log is counted where it is parked.

// NoConsumer stands for the consumer of the timers whose type no consumer takes.
const NoConsumer = ""

// takesTimerSQL holds if the consumer c would get the timer o now.
var takesTimerSQL = consumerstate.TakesTimer("c")

// isTimerOfSQL holds if the timer o is listed at the consumer ?1.
var isTimerOfSQL = `iif(?1 = '',
	NOT EXISTS (SELECT 1 FROM outlog_consumers c WHERE ` + takesTimerSQL + `),
	EXISTS (SELECT 1 FROM outlog_consumers c WHERE c.name = ?1 AND ` + takesTimerSQL + `))`

// ReadTimers counts the pending timers of each backlog, whose key is its consumer, the relay or NoConsumer. It
// reads one index entry for each timer.
func ReadTimers(ctx context.Context, q store.Querier, backlogs map[string]*Backlog) error {
	// No consumer's timers_after lies between the ids of one group.
	const selectGroups = `
		WITH bounds AS MATERIALIZED (` + consumerstate.SelectTimersAfter + `)
		SELECT json_group_array(json_array(type, aggregate_type, id, n, due_at)) FROM (
			SELECT type, aggregate_type, min(id) AS id, count(*) AS n, min(due_at) AS due_at
			FROM outlog_timers t INDEXED BY outlog_timers_due
			WHERE cancelled_at IS NULL AND NOT in_log
			GROUP BY type, aggregate_type, CASE WHEN t.id <= (SELECT max(timers_after) FROM bounds)
				THEN (SELECT min(timers_after) FROM bounds WHERE timers_after >= t.id) END)`
	selectOwn := `
		SELECT coalesce(sum(n), 0), coalesce(min(due_at), 0)
		FROM (
			SELECT n, due_at
			FROM (
				SELECT value ->> 0 AS type, value ->> 1 AS aggregate_type, value ->> 2 AS id, value ->> 3 AS n, value ->> 4 AS due_at
				FROM json_each(?2)) o
			WHERE ?1 = '` + parked.Relay + `' OR ` + isTimerOfSQL + `
			UNION ALL SELECT 1, next_attempt_at FROM outlog_parked INDEXED BY outlog_parked_due
			WHERE consumer = ?1 AND ` + parked.AwaitsTimer + `)`

	groups, err := cached(q, cacheKey{count: "timers"}, func() (groups string, err error) {
		err = q.QueryRowContext(ctx, selectGroups).Scan(&groups)
		return groups, err
	})
	if err != nil {
		return err
	}

	for name, b := range backlogs {
		var dueAt int64
		if err := q.QueryRowContext(ctx, selectOwn, name, groups).Scan(&b.Scheduled, &dueAt); err != nil {
			return err
		}
		if b.Scheduled > 0 {
			b.NextDue = fromMicros(dueAt)
		}
	}
	return nil
}

// ConsumersOfTimer returns the consumers that would get a timer now.
func ConsumersOfTimer(ctx context.Context, q store.Querier, eventID string) ([]string, error) {
	query := `
		SELECT c.name FROM outlog_timers o CROSS JOIN outlog_consumers c
		WHERE o.event_id = ? AND ` + takesTimerSQL + `
		ORDER BY c.name`

	return store.All(ctx, q, scanOne[string], query, eventID)
}

// FindBlockingReminder returns the id of a reminder in the log that is due after a time, and blocks an undelayed event
// at a consumer. It examines only the consumer's newest blocked events, so its cost does not grow with a backlog.
func FindBlockingReminder(ctx context.Context, q store.Querier, consumer string, dueAfter time.Time) (eventID string, found bool, err error) {
	// k is a blocked event, and d is the reminder.
	const query = `
		SELECT d.event_id FROM (
			SELECT event_id FROM outlog_parked INDEXED BY outlog_parked_waiting
			WHERE consumer = ?1 AND state = 'blocked' ORDER BY position DESC LIMIT 1000) newest
		CROSS JOIN outlog_parked k ON k.consumer = ?1 AND k.event_id = newest.event_id
		CROSS JOIN outlog_parked d INDEXED BY outlog_parked_aggregate
			ON d.aggregate_id = k.aggregate_id AND d.aggregate_type = k.aggregate_type AND d.consumer = ?1
			AND d.state = 'delayed' AND d.position < k.position
		CROSS JOIN outlog_timers t ON t.event_id = d.event_id
		WHERE t.cancelled_at IS NULL AND t.due_at > ?2 AND NOT EXISTS (SELECT 1 FROM outlog_timers WHERE event_id = k.event_id)
		LIMIT 1`

	found, err = store.Found(q.QueryRowContext(ctx, query, consumer, dueAfter.UnixMicro()), &eventID)
	return eventID, found, err
}

// StoredReminders counts the reminders of one type that a consumer has parked.
type StoredReminders struct {
	Consumer, Type string
	Reminders      int64
}

// CountStoredReminders counts the parked reminders that no attempt has used. The log need not be migrated.
func CountStoredReminders(ctx context.Context, q store.Querier) ([]StoredReminders, error) {
	const query = `
		SELECT k.consumer, o.type, count(*)
		FROM outlog_parked k CROSS JOIN outbox o ON o.position = k.position
		WHERE k.consumer NOT IN ('` + parked.Relay + `', '` + parked.Upstream + `') AND k.attempts = 0 AND instr(o.headers, '"not_before"')
		GROUP BY 1, 2`

	scan := func(rows *sql.Rows, r *StoredReminders) error { return rows.Scan(&r.Consumer, &r.Type, &r.Reminders) }
	return store.All(ctx, q, scan, query)
}
