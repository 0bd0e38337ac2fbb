package health

import (
	"context"
	"database/sql"
	"time"

	"outlog/consumer"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Waits says since when a consumer's events have been waiting. A time is zero if no such event
// exists.
type Waits struct {
	// Untried is since when an event has been due that has not failed.
	Untried time.Time
	// Overdue is since when the retry of a failed event has been due.
	Overdue time.Time
	// Recent has a time for each of the first two aggregates that began to fail after the last
	// success: when its first failed attempt began.
	Recent []time.Time
	// Unread counts the consumer's events among the first CountLimit+1 after its cursor.
	Unread int64
	// Progress has the stored result of the last attempt, which survives a restart.
	Progress parked.Progress
}

// clockSlack is how far a stored time may lie ahead before the clock counts as set back. It
// covers what happens between the start of a health check and its reads.
const clockSlack = 5 * time.Second

// ReadWaits sets c.Waits, unless a success within Patience already rules out a stall. Every
// query has a limit, so the cost does not grow with the number of waiting events.
func (c *ConsumerFacts) ReadWaits(ctx context.Context, q store.Querier, now time.Time) (err error) {
	success := c.lastSuccess(now)
	stopped := c.Paused && c.PausedReason == GoneReason
	if !stopped && (c.Paused || now.Sub(success) < Patience) {
		return nil
	}
	if records, err := parked.HasRecords(ctx, q); err != nil || !records {
		return err
	}
	w := &c.Waits
	if w.Progress, err = parked.ReadProgress(ctx, q, c.Name); err != nil {
		return err
	}
	if err := w.readUnread(ctx, q, c.Name, c.Position, now); err != nil {
		return err
	}
	if c.Parked == 0 {
		return nil
	}
	for _, state := range []string{parked.Retrying, parked.Delayed, parked.Running} {
		if err := w.readDue(ctx, q, c.Name, state, now); err != nil {
			return err
		}
	}
	return w.readRecent(ctx, q, c.Name, success)
}

// readUnread looks at the events after the cursor.
func (w *Waits) readUnread(ctx context.Context, q store.Querier, name string, cursor int64, now time.Time) error {
	unread := `FROM (SELECT position, type FROM outbox WHERE position > ?1 ORDER BY position LIMIT ?3)
		WHERE ` + consumer.Takes("type", "(SELECT types FROM outlog_consumers WHERE name = ?2)")
	if err := q.QueryRowContext(ctx, `SELECT count(*) `+unread, cursor, name, CountLimit+1).Scan(&w.Unread); err != nil || w.Unread == 0 {
		return err
	}
	// More than the first event is read, because that one may be for later.
	due, err := store.All(ctx, q, func(rows *sql.Rows, at *time.Time) (err error) {
		var created int64
		var headers string
		err = rows.Scan(&created, &headers)
		*at = dueAt(created, headers, now)
		return err
	}, `SELECT created_at, headers FROM outbox WHERE position IN (SELECT position `+unread+` LIMIT 20)`, cursor, name, CountLimit+1)
	for _, at := range due {
		w.Untried = earlierOf(w.Untried, at)
	}
	return err
}

// readDue looks at the parked events of one state that have been due the longest.
func (w *Waits) readDue(ctx context.Context, q store.Querier, name, state string, now time.Time) error {
	var untried, overdue sql.Null[int64]
	err := q.QueryRowContext(ctx, `SELECT min(at) FILTER (WHERE failing_since = 0), min(at) FILTER (WHERE failing_since > 0)
		FROM (SELECT next_attempt_at AS at, failing_since FROM outlog_parked INDEXED BY outlog_parked_due
			WHERE consumer = ? AND state = ? AND next_attempt_at <= ? ORDER BY next_attempt_at LIMIT 1000)`,
		name, state, now.Add(-Patience).UnixMicro()).Scan(&untried, &overdue)
	if untried.Valid {
		w.Untried = earlierOf(w.Untried, time.UnixMicro(untried.V))
	}
	if overdue.Valid && state != parked.Running {
		w.Overdue = earlierOf(w.Overdue, time.UnixMicro(overdue.V))
	}
	return err
}

// readRecent looks at the events that first failed after the last success. The duration of an
// event's last attempt stands in for that of its first, which matters when attempts time out.
func (w *Waits) readRecent(ctx context.Context, q store.Querier, name string, success time.Time) (err error) {
	w.Recent, err = store.All(ctx, q, func(rows *sql.Rows, began *time.Time) error {
		var at int64
		err := rows.Scan(&at)
		*began = time.UnixMicro(at)
		return err
	}, `SELECT min(failing_since - duration_us) AS at FROM (
			SELECT failing_since, duration_us, aggregate_type, aggregate_id FROM outlog_parked INDEXED BY outlog_parked_failing
			WHERE consumer = ? AND failing_since > 0 AND failing_since > ? ORDER BY failing_since LIMIT 100)
		GROUP BY aggregate_type, aggregate_id ORDER BY at LIMIT 2`, name, max(success.UnixMicro(), 0))
	return err
}

// dueAt returns when an event could first be sent. An event from the future was stored before
// the clock was set back, so it counts as old.
func dueAt(created int64, headers string, now time.Time) time.Time {
	r := outbox.Record{RawHeaders: headers}
	if r.CreatedAt = time.UnixMicro(created); r.CreatedAt.After(now.Add(clockSlack)) {
		r.CreatedAt = time.UnixMicro(0)
	}
	return r.DueAt()
}

// earlierOf is earliest for a first time that may be unset.
func earlierOf(known, t time.Time) time.Time {
	if known.IsZero() {
		return t
	}
	return earliest(known, t)
}
