package consumerstate

import "outlog/internal/engine/parked"

// IsCancelledEverywhere is the SQL condition that an operator has cancelled or skipped the reminder o, and
// that no consumer has sent it. It does not check whether a consumer still waits for it. ?1 is the time.
var IsCancelledEverywhere = `(
	(` + hasCancellation(`IN (`+selectNamesInHistory+`)`) + ` OR EXISTS (SELECT 1 FROM outlog_consumers c WHERE ` + isInSkippedRange + `))
	AND NOT EXISTS (SELECT 1 FROM outlog_consumers c WHERE ` + wasSent + `))`

// hasCancellation returns the condition that the history of some consumers has a cancellation of the
// reminder o. To discard a dead letter is none, because that was attempted.
func hasCancellation(consumerCondition string) string {
	return `EXISTS (
		SELECT 1 FROM outlog_attempts
		WHERE consumer ` + consumerCondition + ` AND event_id = o.event_id
			AND (` + parked.EntryIsDiscard + ` AND attempt = 0 OR ` + parked.EntryIsSkip + `))`
}

// selectNamesInHistory selects the consumers and relays in the history, also removed ones. It makes one
// search of the index for each name, where DISTINCT would read all entries.
const selectNamesInHistory = `
	WITH RECURSIVE names (name) AS (
		VALUES ('')
		UNION ALL
		SELECT (SELECT min(consumer) FROM outlog_attempts WHERE consumer > name) FROM names WHERE name IS NOT NULL)
	SELECT name FROM names WHERE name <> ''`

// isInSkippedRange is the condition that a reset of the consumer c has skipped the event o.
var isInSkippedRange = `(` + RoutesEvent("o", "c.types") + ` AND EXISTS (
	SELECT 1 FROM outlog_skips s
	WHERE s.consumer = c.name AND s.type = '' AND o.position > after_position AND o.position <= through_position))`

// wasSent is the condition that the consumer c has sent the event o. Its inbox row may have been trimmed,
// and it may have gained the event from before its start.
var wasSent = `coalesce(
	(SELECT applied_at > 0 FROM outlog_inbox WHERE consumer = c.name AND event_id = o.event_id),
	` + parked.NotBeforeSQL + ` <= ?1 AND o.position <= c.inbox_through AND ` + RoutesEvent("o", "c.types") + `
		AND NOT ` + hasCancellation(`= c.name`) + ` AND NOT ` + isInSkippedRange + `)`
