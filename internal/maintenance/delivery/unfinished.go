package delivery

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"time"

	"outlog/internal/base/relayrow"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file has the only definition of an unfinished delivery's state. Counts group by it, lists
// select it, and explanations add a reason to it. In its SQL, ?1 is the consumer, and the argument
// now is the parameter that has the time.

// parkedStateSQL returns the State of the parked row k, whose event is o. The first match decides.
// isStopped is the condition that no process runs the consumer.
//
// A superseded event that is dead, failing or running keeps that state, because the receiver may
// have seen it, and it still blocks its aggregate.
func parkedStateSQL(now, isStopped string) string {
	return `CASE
		WHEN k.state = 'dead' THEN 'dead'
		WHEN k.failing_since > 0 THEN 'failing'
		WHEN k.state = 'running' THEN iif(` + isStopped + `, 'waiting', 'running')
		WHEN ` + isParkedUntilLaterSQL(now) + ` THEN 'delayed'
		ELSE ` + eventStateSQL(now) + ` END`
}

// eventStateSQL returns the State of the event o, if it is unread, or its parked row does not decide.
// Only an event with a not_before can be superseded. An operator's retry ends a delay.
func eventStateSQL(now string) string {
	return `CASE
		WHEN NOT ` + parked.MentionsNotBefore + ` THEN 'waiting'
		WHEN ` + parked.IsSuperseded + ` THEN 'skipped'
		WHEN ` + parked.NotBeforeSQL + ` > ` + now + ` AND NOT ` + relayrow.IsMirrorSQL + ` AND NOT EXISTS (
			SELECT 1 FROM outlog_attempts
			WHERE consumer = ?1 AND event_id = o.event_id AND outcome = 'retried') THEN 'delayed'
		ELSE 'waiting' END`
}

// isParkedUnfinishedSQL holds for the parked row k, unless its event o will be skipped as superseded.
// That depends neither on the time nor on a process.
var isParkedUnfinishedSQL = parkedStateSQL("0x7fffffffffffffff", "false") + ` <> 'skipped'`

// isParkedUntilLaterSQL holds if the row k alone shows that its event is delayed.
func isParkedUntilLaterSQL(now string) string {
	return `(` + parked.AwaitsNotBefore + ` AND k.next_attempt_at > ` + now + `)`
}

// sentEarlyAtSQL returns when an operator ended the delay of the event o at a consumer, or NULL.
func sentEarlyAtSQL(consumer string) string {
	return `(
		SELECT min(a.at) FROM outlog_attempts a
		WHERE a.consumer = ` + consumer + ` AND a.event_id = o.event_id AND a.outcome = 'retried'
			AND a.at < ` + parked.NotBeforeSQL + `)`
}

// notBeforeAtSQL is parked.NotBeforeSQL for the event at a position.
func notBeforeAtSQL(position string) string {
	return `(SELECT ` + parked.NotBeforeSQL + ` FROM outbox o WHERE o.position = ` + position + `)`
}

// never is the due time, in Unix microseconds, of a set of events in which none is delayed.
const never int64 = math.MaxInt64

func dueOrNever(micros sql.Null[int64]) int64 {
	if !micros.Valid {
		return never
	}
	return micros.V
}

// stateCounts counts the deliveries that have not failed. Each is in one of the counts.
type stateCounts struct {
	waiting, running, delayed int64
	nextDue                   int64 // when the first delayed event is due, or never
}

func (c *stateCounts) add(other stateCounts) {
	c.waiting += other.waiting
	c.running += other.running
	c.delayed += other.delayed
	c.nextDue = min(c.nextDue, other.nextDue)
}

// parkedRanges are the FROM clauses that divide the rows that are not dead into ranges of an index.
// Each has its own limit, so that many events of one kind do not hide the others. ?2 is the time.
var parkedRanges = []string{
	blockedRange,
	dueRange(`state = 'running'`),
	dueRange(`state = 'retrying'`),
	dueRange(`state = 'delayed' AND next_attempt_at IS NULL`),
	dueRange(`state = 'delayed' AND next_attempt_at <= ?2`),
	dueRange(`state = 'delayed' AND next_attempt_at > ?2`),
}

// dueRange joins parked rows with their events. It does not look up an event that a row shows to be
// failing or delayed.
func dueRange(condition string) string {
	return `outlog_parked k INDEXED BY outlog_parked_due
		LEFT JOIN outbox o
			ON o.position = iif(k.failing_since > 0 OR ` + isParkedUntilLaterSQL("?2") + `, NULL, k.position)
		WHERE consumer = ?1 AND ` + condition + `
		ORDER BY next_attempt_at`
}

// blockedRange joins the blocked rows with their events. It takes the rows from an index alone, so
// that both sides are read in log order. That is several times faster than dueRange.
const blockedRange = `(
		SELECT position, state, '' AS cause, NULL AS next_attempt_at,
			position IN (SELECT position` + fromFailing + ` LIMIT ?4) AS failing_since
		FROM outlog_parked INDEXED BY outlog_parked_waiting
		WHERE consumer = ?1 AND state = 'blocked') k
	LEFT JOIN outbox o ON o.position = k.position
	ORDER BY k.position`

// countParkedStates counts a consumer's parked events that have not failed.
func countParkedStates(
	ctx context.Context, q store.Querier, name string, now time.Time, isStopped bool,
) (stateCounts, error) {
	key := cacheKey{fmt.Sprint("parked states ", isStopped), name}
	return cachedUntilDue(q, key, now, func() (stateCounts, int64, error) {
		total := stateCounts{nextDue: never}
		for _, parkedRange := range parkedRanges {
			counts, err := countParkedRange(ctx, q, name, now, isStopped, parkedRange)
			if err != nil {
				return total, 0, err
			}
			total.add(counts)
		}
		return total, total.nextDue, nil
	})
}

// countParkedRange counts the rows in one of parkedRanges. It reads pages until the range ends or a
// state has more than CountLimit events, so that counts that stop early never all look exact.
func countParkedRange(
	ctx context.Context, q store.Querier, name string, now time.Time, isStopped bool, parkedRange string,
) (stateCounts, error) {
	const pageSize = CountLimit + 1
	query := `
		SELECT
			count(*),
			count(*) FILTER (WHERE delivery_state = 'waiting'),
			count(*) FILTER (WHERE delivery_state = 'running'),
			count(*) FILTER (WHERE delivery_state = 'delayed'),
			min(coalesce(parked_until, ` + notBeforeAtSQL("page.position") + `)) FILTER (WHERE delivery_state = 'delayed')
		FROM (
			SELECT k.position, ` + parkedStateSQL("?2", "?3") + ` AS delivery_state,
				iif(` + isParkedUntilLaterSQL("?2") + `, next_attempt_at, NULL) AS parked_until
			FROM ` + parkedRange + `
			LIMIT ?4 OFFSET ?5) page`

	total := stateCounts{nextDue: never}
	for offset := int64(0); ; offset += pageSize {
		var rowCount int64
		var page stateCounts
		var nextDue sql.Null[int64]
		result := q.QueryRowContext(ctx, query, name, now.UnixMicro(), isStopped, pageSize, offset)
		if err := result.Scan(&rowCount, &page.waiting, &page.running, &page.delayed, &nextDue); err != nil {
			return total, err
		}
		page.nextDue = dueOrNever(nextDue)
		total.add(page)

		inOtherStates := offset + rowCount - total.waiting - total.running - total.delayed
		if rowCount < pageSize || max(total.waiting, total.running, total.delayed, inOtherStates) > CountLimit {
			return total, nil
		}
	}
}
