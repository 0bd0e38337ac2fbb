package parked

import (
	"context"
	"fmt"
	"strings"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// Complete deletes the parked row of a finished event, and unblocks the next event of its aggregate.
// It returns the id of that next event, or "". It does nothing if the event is not parked.
func (q Queue) Complete(ctx context.Context, tx *store.Tx, eventID string) (next string, err error) {
	const query = `DELETE FROM outlog_parked WHERE consumer = ? AND event_id = ? RETURNING aggregate_type, aggregate_id`

	var a outbox.Aggregate
	found, err := store.Found(tx.QueryRowContext(ctx, query, q.Consumer, eventID), &a.Type, &a.ID)
	if err != nil {
		return "", err
	}
	if !found {
		return "", nil
	}
	return q.UnblockNext(ctx, tx, a)
}

// UnblockAll does what UnblockNext does, for every aggregate. It reads all blocked events.
func (q Queue) UnblockAll(ctx context.Context, tx *store.Tx) error {
	_, err := tx.ExecContext(ctx, q.queryText(unblockAll), q.Consumer, q.dueCutoff(tx.Now()).UnixMicro())
	return err
}

// UnblockNext makes the first blocked event of an aggregate due, unless another event still blocks
// it. It returns the id of the unblocked event, or "".
func (q Queue) UnblockNext(ctx context.Context, tx *store.Tx, a outbox.Aggregate) (eventID string, err error) {
	return q.UnblockNextIn(ctx, tx, a, tx.Now())
}

// UnblockNextIn is UnblockNext for a transaction that is not a store.Tx.
func (q Queue) UnblockNextIn(ctx context.Context, tx outbox.Execer, a outbox.Aggregate, now time.Time) (eventID string, err error) {
	row := tx.QueryRowContext(ctx, q.queryText(unblockNext), q.Consumer, q.dueCutoff(now).UnixMicro(), a.Type, a.ID)
	_, err = store.Found(row, &eventID)
	return eventID, err
}

// BlockIfOutOfOrder blocks a due event if another event of its aggregate must go first, and reports
// whether it did. This happens if an operator has redriven an earlier event too. With SkipDead, it
// also happens if a later event is already running.
func (q Queue) BlockIfOutOfOrder(ctx context.Context, tx *store.Tx, event *outbox.Record) (bool, error) {
	n, err := store.Affected(tx.ExecContext(ctx, q.queryText(blockAgain), q.Consumer, event.EventID))
	if err != nil {
		return false, err
	}
	if n == 0 {
		return false, nil
	}

	// A running event blocks even the earlier events of its aggregate. If this event was running,
	// one of those may be free now.
	_, err = q.UnblockNext(ctx, tx, event.Aggregate())
	return true, err
}

// The rest of this file defines which events block which, in two forms. A Queue knows its SkipDead,
// and uses hasEarlier and isOutOfOrder. Code that reads the events of any consumer uses Blocks.

// selectSameAggregate returns a query for the parked rows e of consumer ?1 that have the same
// aggregate as the row with the alias k. The caller may append conditions.
func selectSameAggregate(k string) string {
	return fmt.Sprintf(`SELECT 1 FROM outlog_parked e INDEXED BY outlog_parked_aggregate
		WHERE e.aggregate_id = %[1]s.aggregate_id AND e.aggregate_type = %[1]s.aggregate_type AND e.consumer = ?1`, k)
}

// hasEarlier returns the SQL condition that an earlier event blocks the row k. It costs one index
// search for each blocking state. The whole statement must pass through orderedQueryOf.
func hasEarlier(k string) string {
	return `EXISTS (` + selectSameAggregate(k) + ` AND e.state IN ('blocked', BLOCKING) AND e.position < ` + k + `.position)`
}

// isOutOfOrder is like hasEarlier, but is also true while a later event of the aggregate is running.
func isOutOfOrder(k string) string {
	return `(` + hasEarlier(k) + ` OR EXISTS (` +
		selectSameAggregate(k) + ` AND e.state = 'running' AND e.position > ` + k + `.position))`
}

// Blocks returns the SQL condition that one parked row blocks another. The arguments are aliases.
func Blocks(blocker, blocked string) string {
	const isEarlierInAggregate = `%[2]s.state = 'blocked' AND %[1]s.position < %[2]s.position
		AND %[1]s.aggregate_id = %[2]s.aggregate_id AND %[1]s.aggregate_type = %[2]s.aggregate_type
		AND %[1]s.consumer = %[2]s.consumer`

	return fmt.Sprintf(isEarlierInAggregate, blocker, blocked) + ` AND ` + CanBlock(blocker)
}

// CanBlock returns the SQL condition that later events must wait for a parked row. They do not wait
// for a dead event if it is set aside, or if the consumer skips dead events.
func CanBlock(row string) string {
	const condition = `NOT (%[1]s.state = 'dead' AND (%[1]s.` + hasSetAsideReason + `
		OR %[1]s.consumer IN (SELECT name FROM outlog_consumers WHERE on_dead = 'skip')))`

	return fmt.Sprintf(condition, row)
}

// FirstBlocker returns an SQL expression for the id of the first event that blocks a row, or NULL.
func FirstBlocker(row string) string {
	// Listing all states lets SQLite search the index once for each, instead of sorting the rows.
	return `(
		SELECT e.event_id FROM outlog_parked e INDEXED BY outlog_parked_aggregate
		WHERE ` + Blocks("e", row) + ` AND e.state IN ('blocked', 'dead', 'delayed', 'retrying', 'running')
		ORDER BY e.position LIMIT 1)`
}

var (
	unblockNext = orderedQueryOf(`
		UPDATE outlog_parked AS k SET state = 'retrying', next_attempt_at = ?2, delay_us = 0
		WHERE consumer = ?1 AND event_id = (
				SELECT event_id FROM outlog_parked
				WHERE consumer = ?1 AND aggregate_type = ?3 AND aggregate_id = ?4 AND state = 'blocked'
				ORDER BY position LIMIT 1)
			AND NOT ` + isOutOfOrder("k") + `
		RETURNING event_id`)

	blockAgain = orderedQueryOf(`
		UPDATE outlog_parked AS k SET state = 'blocked'
		WHERE consumer = ?1 AND event_id = ?2 AND ` + isOutOfOrder("k"))

	// Only the first blocked event of an aggregate can be free. Each + makes SQLite read the consumer's
	// rows in the table's order, instead of looking them up at random from an index.
	unblockAll = orderedQueryOf(`
		UPDATE outlog_parked AS k SET state = 'retrying', next_attempt_at = ?2, delay_us = 0
		WHERE consumer = ?1 AND event_id IN (
			SELECT event_id FROM (
				SELECT event_id, min(position) FROM outlog_parked
				WHERE consumer = (SELECT consumer FROM outlog_parked WHERE consumer = ?1 AND state = 'blocked')
					AND +state = 'blocked'
				GROUP BY +aggregate_id, +aggregate_type))
			AND NOT ` + isOutOfOrder("k"))
)

// orderedQuery is a statement that depends on whether dead events block their aggregates.
type orderedQuery struct {
	blockOnDead string
	skipDead    string
}

// orderedQueryOf expands the placeholder in `state IN (BLOCKING)` to the states that block later
// events. Events that are set aside block nothing, so it appends a condition that excludes them.
//
// BLOCKING must come last in its list, and the state must be that of the innermost table. That
// table needs INDEXED BY, because the index alone does not show whether an event is set aside.
func orderedQueryOf(statement string) orderedQuery {
	return orderedRelayQueryOf(strings.ReplaceAll(statement, "BLOCKING)", "BLOCKING) AND NOT "+IsSetAside))
}

// orderedRelayQueryOf is orderedQueryOf for a relay, which has no routes and so sets nothing aside.
func orderedRelayQueryOf(statement string) orderedQuery {
	return orderedQuery{
		blockOnDead: strings.ReplaceAll(statement, "BLOCKING", "'retrying', 'delayed', 'running', 'dead'"),
		skipDead:    strings.ReplaceAll(statement, "BLOCKING", "'retrying', 'delayed', 'running'"),
	}
}

func (q Queue) queryText(query orderedQuery) string {
	if q.SkipDead {
		return query.skipDead
	}
	return query.blockOnDead
}
