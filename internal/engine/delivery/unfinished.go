package delivery

import (
	"context"
	"fmt"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// This file has the only definition of a parked delivery's state. Counts group by it, lists select it, and
// explanations add a reason to it. An unread event is waiting.

// parkedStateSQL returns the State of the parked row k. The first match decides. isStopped is the condition
// that no process runs the consumer.
func parkedStateSQL(isStopped string) string {
	return `CASE
		WHEN k.state = 'dead' THEN 'dead'
		WHEN k.failing_since > 0 THEN 'failing'
		WHEN k.state = 'running' AND NOT ` + isStopped + ` THEN 'running'
		WHEN k.state = 'delayed' AND k.cause = '' AND k.next_attempt_at IS NOT NULL THEN 'delayed'
		ELSE 'waiting' END`
}

// stateCounts counts the deliveries that have not failed. Each is in one of the counts.
type stateCounts struct{ waiting, running int64 }

// countParkedStates counts a consumer's parked events that have not failed, up to CountLimit+1 in each parked
// state.
func countParkedStates(ctx context.Context, q store.Querier, name string, isStopped bool) (stateCounts, error) {
	const query = `
		SELECT count(*) FROM (
			SELECT 1 FROM (
				SELECT failing_since FROM outlog_parked INDEXED BY outlog_parked_due
				WHERE consumer = ?1 AND state = ?2 AND NOT ` + parked.AwaitsTimer + `
				LIMIT 2 * ?3)
			WHERE failing_since = 0
			LIMIT ?3)`

	return cached(q, cacheKey{fmt.Sprint("parked states ", isStopped), name}, func() (total stateCounts, err error) {
		for _, state := range []parked.State{parked.Blocked, parked.Delayed, parked.Retrying, parked.Running} {
			var n int64
			if err := q.QueryRowContext(ctx, query, name, state, CountLimit+1).Scan(&n); err != nil {
				return total, err
			}
			if state == parked.Running && !isStopped {
				total.running += n
			} else {
				total.waiting += n
			}
		}
		return total, nil
	})
}

// countRunningAgain counts a consumer's failing events whose next attempt is running. Concurrency limits their number.
func countRunningAgain(ctx context.Context, q store.Querier, name string) (count int64, err error) {
	const query = `
		SELECT count(*) FROM outlog_parked INDEXED BY outlog_parked_due
		WHERE consumer = ? AND state = 'running' AND failing_since > 0`

	err = q.QueryRowContext(ctx, query, name).Scan(&count)
	return count, err
}
