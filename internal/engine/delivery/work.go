package delivery

import (
	"context"
	"encoding/json"
	"time"

	"outlog/internal/base/logrow"
	"outlog/internal/base/received"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// isRelayInUseSQL holds for the row of outlog_relay of a relay that will send the events after its
// cursor. The token is 0 if the relay has never run, and negative once it is turned off.
const isRelayInUseSQL = `token > 0`

// SelectHorizon selects the position up to which all consumers and relays have finished or parked
// every event. The result is NULL if the log has neither.
const SelectHorizon = `
	SELECT min(position)
	FROM (
		SELECT position FROM outlog_consumers
		UNION ALL SELECT 0 WHERE EXISTS (SELECT 1 FROM outlog_steps)
		UNION ALL SELECT position FROM outlog_relay WHERE ` + isRelayInUseSQL + `)`

// SelectUnfinished selects the positions of the events that a consumer or relay has yet to finish.
// The result may have duplicates.
const SelectUnfinished = `
	SELECT position FROM outbox WHERE position > (` + SelectHorizon + `)
	UNION ALL SELECT position FROM outlog_parked`

// AnyUnfinished reports whether a consumer or relay has yet to finish an event up to a position:
// the lowest cursor is below that position, or such an event is parked.
func AnyUnfinished(ctx context.Context, q store.Querier, through int64) (found bool, err error) {
	const query = `
		SELECT coalesce((` + SelectHorizon + `), ?1) < ?1
			OR EXISTS (SELECT 1 FROM outlog_parked WHERE position <= ?1)`

	err = q.QueryRowContext(ctx, query, through).Scan(&found)
	return found, err
}

const selectBusy = `
	SELECT EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND state = 'running')
		OR EXISTS (SELECT 1 FROM outlog_requests WHERE consumer = ?1 AND done_at = 0)
		OR NOT paused AND (position < ?2 OR EXISTS (
			SELECT 1 FROM outlog_parked
			WHERE consumer = ?1 AND state IN ('retrying', 'delayed') AND next_attempt_at <= ?3))
	FROM outlog_consumers
	WHERE name = ?1`

// IsBusy reports whether a consumer has work left: an event in flight, or an operator's pending
// request. Unless it is paused, it is also busy while its cursor is below through, or while a
// parked event is due by dueBy.
func IsBusy(ctx context.Context, q store.Querier, name string, through int64, dueBy time.Time) (busy bool, err error) {
	err = q.QueryRowContext(ctx, selectBusy, name, through, dueBy.UnixMicro()).Scan(&busy)
	return busy, err
}

var selectDue = `
	WITH leased AS (SELECT value FROM json_each(?3))
	SELECT NOT paused AND (
		EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND state = 'retrying' AND next_attempt_at <= ?2)
		OR EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND state = 'delayed' AND next_attempt_at <= ?2)
		OR EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND state = 'running' AND event_id NOT IN leased)
		OR EXISTS (
			SELECT 1 FROM outbox o
			WHERE ` + isUnreadSQL + ` AND NOT EXISTS (
				SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate
				WHERE aggregate_id = o.aggregate_id AND aggregate_type = o.aggregate_type
					AND consumer = ?1 AND state <> 'dead')
				AND (o.aggregate_type, o.aggregate_id) NOT IN (
					SELECT aggregate_type, aggregate_id FROM leased CROSS JOIN outbox ON event_id = value)))
	FROM outlog_consumers c
	WHERE name = ?1`

// AnyDue reports whether a pull target has an event that a worker could get: a parked event that is
// due, or an unread event that is neither blocked nor behind a leased one. It is also true if an event
// is running without a lease, because it is on its way to or from a worker.
//
// It returns sql.ErrNoRows for an unknown target.
func AnyDue(ctx context.Context, q store.Querier, name string, now time.Time, leasedIDs []string) (due bool, err error) {
	err = q.QueryRowContext(ctx, selectDue, name, now.UnixMicro(), jsonList(leasedIDs)).Scan(&due)
	return due, err
}

// jsonList encodes ids for json_each.
func jsonList(ids []string) string {
	text, _ := json.Marshal(append([]string{}, ids...)) // Strings always encode.
	return string(text)
}

// selectParkedWork searches the index, because a drain asks after every commit.
const selectParkedWork = `
	SELECT consumer || ': ' || event_id || ' is ' || state || ' after ' || attempts || ' attempts: ' || last_error
	FROM outlog_parked INDEXED BY outlog_parked_due
	WHERE consumer IN parts AND `

// selectPendingWork describes the work of the consumers and relays in the JSON array ?1: cursors
// behind the head, up to five parked events that run or are due by ?2, and up to five requests.
const selectPendingWork = `
	WITH head (position) AS (SELECT coalesce(max(position), 0) FROM outbox),
	cursors (name, position) AS (
		SELECT name, position FROM outlog_consumers
		UNION ALL SELECT 'relay', position FROM outlog_relay WHERE name = 'main'
		UNION ALL SELECT 'relay:upstream', position FROM outlog_relay WHERE name = 'upstream'),
	parts (name) AS (SELECT value FROM json_each(?1))
	SELECT position, (SELECT coalesce(group_concat(what, '; '), '') FROM (
		SELECT parts.name
			|| coalesce(' is at position ' || cursors.position || ' of ' || head.position, ' has not begun') AS what
		FROM parts JOIN head LEFT JOIN cursors USING (name)
		WHERE cursors.position IS NULL OR cursors.position < head.position

		UNION ALL SELECT * FROM (
			` + selectParkedWork + `state = 'running'
			UNION ALL ` + selectParkedWork + `state IN ('retrying', 'delayed') AND next_attempt_at <= ?2
			LIMIT 5)

		UNION ALL SELECT * FROM (
			SELECT 'a ' || verb || ' of ' || consumer || ' is to be done'
			FROM outlog_requests
			WHERE done_at = 0 AND consumer IN parts
			ORDER BY id
			LIMIT 5)))
	FROM head`

// DescribePendingWork returns the head of the log, and a description of the work that the named
// consumers and relays have left. The description is empty if they have none. A parked event counts
// if it is running, or due by dueByMicros.
func DescribePendingWork(
	ctx context.Context, q store.Querier, names []string, dueByMicros int64,
) (head int64, work string, err error) {
	namesJSON, err := json.Marshal(names)
	if err != nil {
		return 0, "", err
	}

	err = q.QueryRowContext(ctx, selectPendingWork, string(namesJSON), dueByMicros).Scan(&head, &work)
	return head, work, err
}

// UnsentEvents describes the events that a site has yet to send to headquarters.
type UnsentEvents struct {
	// Head is the last position of the log. Parked counts the relay's parked events, but is 0
	// unless one of them has failed.
	Head, Parked int64
	// OldestAt is when the oldest unsent event was appended, in Unix microseconds, or 0.
	OldestAt int64
	// NextID and HeadID identify the first event after the cursor, and the last event of the log.
	NextID, HeadID string
	// FailedID and Failure are the id and the last error of the first event that has failed.
	FailedID, Failure string
}

// ReadUnsent summarizes what a site has yet to send to headquarters: the next event after cursor,
// the log's last event, and the first parked event that has failed. Parked events are counted only
// if one has failed. The search for the next event
// passes over at most CountLimit received ones.
func ReadUnsent(ctx context.Context, q store.Querier, cursor int64) (unsent UnsentEvents, err error) {
	const query = `
		WITH waiting AS (SELECT * FROM outlog_parked WHERE consumer = ?2),
		failed AS (
			SELECT event_id, position, last_error FROM waiting
			WHERE attempts > 0 OR state <> 'blocked' AND NOT (` + parked.IsUntried + `)
			ORDER BY position LIMIT 1),
		start (position) AS (SELECT max(?1, pruned_through) FROM ` + logrow.RowSQL + `),
		next AS (
			SELECT event_id, created_at FROM outbox o
			WHERE position > (SELECT position FROM start)
				AND (` + received.IsOwnSQL + ` OR position > (SELECT position FROM start) + ?3)
			ORDER BY position LIMIT 1),
		head AS (
			SELECT event_id, position FROM outbox
			WHERE position > ` + logrow.PrunedThroughSQL + `
			ORDER BY position DESC LIMIT 1)
		SELECT
			coalesce(head.position, m.pruned_through),
			coalesce(next.event_id, ''),
			coalesce(head.event_id, ''),
			coalesce(failed.event_id, ''),
			coalesce(failed.last_error, ''),
			CASE WHEN failed.position IS NULL THEN 0 ELSE (SELECT count(*) FROM waiting) END AS parked,
			coalesce((SELECT created_at FROM outbox WHERE position = failed.position), next.created_at, 0) AS oldest_at
		FROM ` + logrow.RowSQL + ` m LEFT JOIN next LEFT JOIN head LEFT JOIN failed`

	err = q.QueryRowContext(ctx, query, cursor, parked.Upstream, CountLimit).Scan(
		&unsent.Head, &unsent.NextID, &unsent.HeadID, &unsent.FailedID, &unsent.Failure,
		&unsent.Parked, &unsent.OldestAt)
	return unsent, err
}
