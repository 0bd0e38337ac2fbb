package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// CountParked counts a consumer's parked events in a state, up to CountLimit+1. It also returns
// when the oldest of the counted events was parked.
func CountParked(
	ctx context.Context, q store.Querier, consumer string, state parked.State,
) (n int64, since time.Time, err error) {
	query := `SELECT count(*), coalesce(min(parked_at), 0) FROM (SELECT parked_at ` + fromParkedInState + `)`
	if state == parked.Blocked {
		// Events become blocked in log order, apart from resent ones, so the first 1,000 have the oldest.
		query = `
			SELECT (SELECT count(*) FROM (SELECT 1 ` + fromParkedInState + `)), coalesce(min(parked_at), 0)
			FROM (
				SELECT parked_at FROM outlog_parked INDEXED BY outlog_parked_waiting
				WHERE consumer = ?1 AND state = 'blocked'
				ORDER BY position
				LIMIT 1000)`
	}

	type result struct{ count, parkedAt int64 }
	found, err := cached(q, cacheKey{"oldest " + string(state), consumer}, func() (r result, err error) {
		err = q.QueryRowContext(ctx, query, consumer, state, CountLimit+1).Scan(&r.count, &r.parkedAt)
		return r, err
	})
	return found.count, fromMicros(found.parkedAt), err
}

// NextAttempt returns when a consumer next retries a failed event, or the zero time if no retry is
// scheduled. To limit its cost, it examines only CountLimit failing events. If there are more, the
// real next retry may be earlier.
func NextAttempt(ctx context.Context, q store.Querier, name string) (time.Time, error) {
	const query = `
		SELECT min(next_attempt_at)
		FROM (SELECT next_attempt_at, state FROM outlog_parked WHERE consumer = ? AND failing_since > 0 LIMIT ?)
		WHERE state IN ('retrying', 'delayed')`

	var at sql.Null[int64]
	err := q.QueryRowContext(ctx, query, name, CountLimit).Scan(&at)
	if err != nil {
		return time.Time{}, err
	}
	if !at.Valid {
		return time.Time{}, nil
	}
	return fromMicros(at.V), nil
}

// DueSince returns since when a consumer's parked events in a state have been due, which shows
// whether it is stalled. It returns the earliest due time of the events that have not failed, and
// of those that have; each is zero if no such event is due. It examines the first 1,000 events.
//
// It leaves out the tenants with the prefixes in except. Theirs may be all of the first events, so it then examines the last.
func DueSince(
	ctx context.Context, q store.Querier, name string, state parked.State, now time.Time, except []string,
) (waiting, failing time.Time, err error) {
	dueAtSQL := "next_attempt_at"
	if state == parked.Running { // An event that was parked while in flight has no next_attempt_at.
		dueAtSQL = "coalesce(next_attempt_at, parked_at)"
	}
	direction := "ASC"
	if len(except) > 0 {
		direction = "DESC"
	}
	query := `
		SELECT min(at) FILTER (WHERE failing_since = 0), min(at) FILTER (WHERE failing_since > 0)
		FROM (
			SELECT ` + dueAtSQL + ` AS at, failing_since, aggregate_id
			FROM outlog_parked INDEXED BY outlog_parked_due
			WHERE consumer = ?1 AND state = ?2 AND ` + dueAtSQL + ` <= ?3
			ORDER BY next_attempt_at ` + direction + `
			LIMIT 1000)
		WHERE ` + exceptTenantsSQL("?4")

	var waitingMicros, failingMicros sql.Null[int64]
	err = q.QueryRowContext(ctx, query, name, state, now.UnixMicro(), jsonList(except)).Scan(&waitingMicros, &failingMicros)
	if err != nil {
		return time.Time{}, time.Time{}, err
	}

	if waitingMicros.Valid {
		waiting = time.UnixMicro(waitingMicros.V)
	}
	if failingMicros.Valid {
		failing = time.UnixMicro(failingMicros.V)
	}
	return waiting, failing, nil
}

// FailedInOutage tells a new process whether a receiver was down before the restart. failedAt is
// when the consumer's last request failed. The result is true if that request's event is still
// parked because of an outage.
func FailedInOutage(ctx context.Context, q store.Querier, name string, failedAt time.Time) (bool, error) {
	const query = `
		SELECT 1
		FROM outlog_parked
		WHERE consumer = ?1 AND cause = ?3 AND event_id = (
			SELECT event_id
			FROM (
				SELECT event_id, at FROM outlog_responses
				WHERE consumer = ?1 AND failed = 1
				ORDER BY seq DESC
				LIMIT 1)
			WHERE at = ?2)`

	return store.Found(q.QueryRowContext(ctx, query, name, failedAt.UnixMicro(), string(parked.Outage)), new(int))
}

// FirstFailureTimes returns when the first two aggregates began to fail after a time. Two are
// enough to tell a failing receiver from a single bad event. It leaves out the tenants with the prefixes in except.
func FirstFailureTimes(ctx context.Context, q store.Querier, name string, after time.Time, except []string) ([]time.Time, error) {
	// failing_since is the end of the first failed attempt, which is long after its start if it timed
	// out. So the last attempt's duration is subtracted as an estimate. The partial index needs the
	// condition failing_since > 0.
	query := `
		SELECT min(failing_since - duration_us) AS at
		FROM (
			SELECT failing_since, duration_us, aggregate_type, aggregate_id
			FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ?1 AND failing_since > 0 AND failing_since > ?2 AND ` + exceptTenantsSQL("?3") + `
			ORDER BY failing_since
			LIMIT 100)
		GROUP BY aggregate_type, aggregate_id
		ORDER BY at
		LIMIT 2`

	scan := func(rows *sql.Rows, startedAt *time.Time) error {
		var at int64
		err := rows.Scan(&at)
		*startedAt = time.UnixMicro(at)
		return err
	}
	return store.All(ctx, q, scan, query, name, max(after.UnixMicro(), 0), jsonList(except))
}

// CountLongFailing counts the events that have been failing since cutoff or longer, up to
// CountLimit+1.
func CountLongFailing(ctx context.Context, q store.Querier, name string, cutoff time.Time) (n int64, err error) {
	const query = `
		SELECT count(*)
		FROM (
			SELECT 1
			FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ? AND failing_since > 0 AND failing_since <= ?
			LIMIT ?)`

	err = q.QueryRowContext(ctx, query, name, cutoff.UnixMicro(), CountLimit+1).Scan(&n)
	return n, err
}

// CountStuck counts the events that got stuck after a time. An event is stuck if it is failing,
// dead, or blocked by a failing or dead event. At most 100 events of each kind are examined. It leaves out the tenants with
// the prefixes in except.
func CountStuck(ctx context.Context, q store.Querier, name string, after time.Time, except []string) (n int64, err error) {
	isIncluded := exceptTenantsSQL("?3")
	countFailing := `
		SELECT count(*)
		FROM (
			SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ?1 AND failing_since > 0 AND failing_since > ?2 AND ` + isIncluded + `
			LIMIT 100)`

	countDead := `
		SELECT count(*)
		FROM (
			SELECT parked_at, aggregate_id FROM outlog_parked INDEXED BY outlog_parked_dead
			WHERE consumer = ?1 AND state = 'dead'
			ORDER BY position DESC
			LIMIT 100)
		WHERE parked_at > ?2 AND ` + isIncluded

	countBlocked := `
		SELECT count(*)
		FROM (
			SELECT * FROM outlog_parked INDEXED BY outlog_parked_waiting
			WHERE consumer = ?1 AND state = 'blocked'
			ORDER BY position DESC
			LIMIT 100) b
		WHERE parked_at > ?2 AND ` + isIncluded + ` AND EXISTS (
			SELECT 1 FROM outlog_parked k INDEXED BY outlog_parked_aggregate
			WHERE ` + parked.Blocks("k", "b") + `
				AND k.state IN ('dead', 'retrying', 'running', 'delayed')
				AND (k.state = 'dead' OR k.failing_since > 0))`

	query := `SELECT (` + countFailing + `) + (` + countDead + `) + (` + countBlocked + `)`
	err = q.QueryRowContext(ctx, query, name, max(after.UnixMicro(), 0), jsonList(except)).Scan(&n)
	return n, err
}
