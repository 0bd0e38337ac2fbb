package delivery

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// logReader is a consumer or relay, with the values that are needed to find its unread events.
type reader struct {
	name          string
	cursor, ahead int64
	types         string // It is a JSON array of patterns, or "" for a relay, which reads all types.
}

func readerAt(ctx context.Context, q store.Querier, name string, cursor int64) (reader, error) {
	r := reader{name: name, cursor: cursor}
	_, err := store.Found(q.QueryRowContext(ctx, `SELECT ahead_through, types FROM outlog_consumers WHERE name = ?`, name), &r.ahead, &r.types)
	return r, err
}

// eventsAfterCursorSQL selects the events after a cursor; logReader.args supplies its parameters.
// Beyond ahead_through it checks only the inbox. The only rows there are discards that a reset has
// kept.
var afterCursor = `(SELECT position, ?4 = '' OR ` + consumerstate.RoutesEvent("o", "?4") + ` AS taken,
		CASE WHEN position <= ?3 THEN ` + parked.IsFinishedOrParked + ` ELSE ?4 <> '' AND ` + parked.InInbox + ` END AS passed
	FROM outbox o WHERE position > ?2 ORDER BY position LIMIT ?5)`

// args returns the arguments with which eventsAfterCursorSQL selects up to limit events.
func (r reader) first(n int64) []any {
	return []any{r.name, r.cursor, r.ahead, r.types, n}
}

// scanLimit returns how many events after the cursor are examined. The events up to aheadThrough may
// all be finished or parked, so they get an allowance in addition to CountLimit.
func (r reader) limit() int64 { return CountLimit + 1 + min(max(r.ahead-r.cursor, 0), CountLimit) }

// lagCounts is the result of scanning events after a cursor.
type tally struct {
	rows, taken, passed, unread int64
	last, head                  int64           // the last position that was counted, and that of the log
	oldest                      sql.Null[int64] // when the first unread event was appended
}

func (r reader) tally(ctx context.Context, q store.Querier, limit int64) (t tally, err error) {
	err = q.QueryRowContext(ctx, `SELECT n, n_taken, n_passed, n_unread, last, coalesce((SELECT max(position) FROM outbox), 0), (SELECT created_at FROM outbox WHERE position = first)
		FROM (SELECT count(*) AS n, count(*) FILTER (WHERE taken) AS n_taken, count(*) FILTER (WHERE passed) AS n_passed,
			count(*) FILTER (WHERE taken AND NOT passed) AS n_unread, coalesce(max(position), 0) AS last,
			min(position) FILTER (WHERE taken AND NOT passed) AS first FROM `+afterCursor+`)`, r.first(limit)...).
		Scan(&t.rows, &t.taken, &t.passed, &t.unread, &t.last, &t.head, &t.oldest)
	return t, err
}

// ReadLag adds the unread events to the backlog. Call ReadParked first, in the same snapshot.
//
// It counts the first CountLimit events exactly, and extrapolates the rest. If none of those events
// is for the consumer, allowFullScan makes it read the rest of the log.
func (b *Backlog) ReadLag(
	ctx context.Context, q store.Querier, name string, cursor int64, now time.Time, thorough bool,
) error {
	r, err := readerAt(ctx, q, name, cursor)
	if err != nil {
		return err
	}
	t, err := r.tally(ctx, q, r.limit())
	stoppedEarly := err == nil && t.rows >= r.limit()
	switch {
	case stoppedEarly && t.unread == 0 && thorough:
		t, err = r.tally(ctx, q, -1)
	case stoppedEarly:
		t.unread += int64(float64(t.head-t.last) * float64(t.taken) / float64(t.last-cursor))
	}
	b.LagEvents = t.unread
	b.Passed = t.passed
	b.Waiting += t.unread
	b.Due = t.unread + b.Parked - b.Later
	if t.oldest.Valid {
		b.LagSeconds = max(0, now.Sub(instant(t.oldest.V)).Seconds()) // the writer's clock may have been ahead
	}
	if err != nil {
		return err
	}
	if b.Due == 0 && b.Parked == 0 {
		return nil
	}

	if err := b.countScheduled(ctx, q, name, now); err != nil {
		return err
	}
	delay, err := ReadDelay(ctx, q, name, cursor, now)
	b.DelaySeconds = delay.Age.Seconds()
	return err
}

// firstUnread returns the position, the time and the headers of the first few unread events.
func firstUnread(ctx context.Context, q store.Querier, name string, cursor int64) ([]outbox.Record, error) {
	r, err := readerAt(ctx, q, name, cursor)
	if err != nil {
		return nil, err
	}
	return store.All(ctx, q, func(rows *sql.Rows, e *outbox.Record) error {
		var at int64
		err := rows.Scan(&e.Position, &at, &e.RawHeaders)
		e.CreatedAt = instant(at)
		return err
	}, `SELECT position, created_at, headers FROM outbox WHERE position IN (SELECT position FROM `+afterCursor+` WHERE taken AND NOT passed LIMIT ?6)
		ORDER BY position`, append(r.first(r.limit()), fewest)...)
}

// Recent counts the finished events near a target's cursor.
type Recent struct {
	Delivered int64 `json:"delivered"`
	Skipped   int64 `json:"skipped"` // The target's `when` has filtered these out.
}

// CountRecent counts the events that a target has delivered or filtered out, among the CountLimit
// events on each side of its cursor. Each event costs up to three look-ups.
func ReadRecent(ctx context.Context, q store.Querier, name string, cursor int64) (*Recent, error) {
	var n Recent
	r, err := readerAt(ctx, q, name, cursor)
	if err == nil {
		err = q.QueryRowContext(ctx, `SELECT count(*) FILTER (WHERE i.applied_at NOT IN (0, `+parked.Overtaken+`)), count(*) FILTER (WHERE i.applied_at = 0 AND NOT `+parked.IsSuperseded+`)
			FROM (SELECT * FROM (SELECT position, event_id FROM outbox WHERE position <= ?2 ORDER BY position DESC LIMIT ?4)
				UNION ALL SELECT * FROM (SELECT position, event_id FROM outbox WHERE position > ?2 AND position <= ?3 ORDER BY position LIMIT ?4)) o
			CROSS JOIN outlog_inbox i ON i.consumer = ?1 AND i.event_id = o.event_id WHERE NOT `+parked.IsDiscarded, name, cursor, r.ahead, CountLimit).Scan(&n.Delivered, &n.Skipped)
	}
	if err != nil {
		return nil, fmt.Errorf("count the recent deliveries of %s: %w", name, err)
	}
	return &n, nil
}
