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
type logReader struct {
	name                 string
	cursor, aheadThrough int64
	types                string // It is a JSON array of patterns, or "" for a relay, which reads all types.
}

// loadLogReader reads what is needed to find the unread events of a consumer or relay: the types
// that it subscribes to, and how far beyond its cursor it has already handled events.
func loadLogReader(ctx context.Context, q store.Querier, name string, cursor int64) (logReader, error) {
	const selectConsumer = `SELECT ahead_through, types FROM outlog_consumers WHERE name = ?`
	const selectLastParked = `
		SELECT max(
			(SELECT coalesce(max(position), 0) FROM outlog_parked WHERE consumer = ?1 AND state = 'delayed'),
			(SELECT coalesce(max(position), 0) FROM outlog_parked WHERE consumer = ?1 AND state = 'blocked'))`

	r := logReader{name: name, cursor: cursor}
	isConsumer, err := store.Found(q.QueryRowContext(ctx, selectConsumer, name), &r.aheadThrough, &r.types)
	if err != nil {
		return r, err
	}
	if isConsumer {
		return r, nil
	}

	// A relay parks the events of a page that must wait before its cursor passes them.
	err = q.QueryRowContext(ctx, selectLastParked, name).Scan(&r.aheadThrough)
	return r, err
}

// eventsAfterCursorSQL selects the events after a cursor; logReader.args supplies its parameters.
// Beyond ahead_through it checks only the inbox. The only rows there are discards that a reset has
// kept.
var eventsAfterCursorSQL = `(
	SELECT
		position,
		?4 = '' OR ` + consumerstate.RoutesEvent("o", "?4") + ` AS subscribed,
		CASE WHEN position <= ?3 THEN ` + parked.IsFinishedOrParked + `
			ELSE ?4 <> '' AND ` + parked.InInbox + `
		END AS finished_or_parked
	FROM outbox o
	WHERE position > ?2
	ORDER BY position
	LIMIT ?5)`

// noLimit is the value of LIMIT with which SQLite returns all rows.
const noLimit = -1

// args returns the arguments with which eventsAfterCursorSQL selects up to limit events.
func (r logReader) args(limit int64) []any {
	return []any{r.name, r.cursor, r.aheadThrough, r.types, limit}
}

// scanLimit returns how many events after the cursor are examined. The events up to aheadThrough
// may all be finished or parked, so they get an allowance in addition to CountLimit.
func (r logReader) scanLimit() int64 {
	eventsAhead := max(r.aheadThrough-r.cursor, 0)
	return CountLimit + 1 + min(eventsAhead, CountLimit)
}

// lagCounts is the result of scanning events after a cursor.
type lagCounts struct {
	scanned          int64
	subscribed       int64
	finishedOrParked int64
	unread           int64 // These are subscribed, and neither finished nor parked.

	lastScannedPosition  int64
	head                 int64 // It is the last position of the log.
	firstUnreadCreatedAt sql.Null[int64]
}

// countAfterCursor examines up to limit events after the cursor of a consumer or relay, and counts
// how many of them it has yet to read. The others are of types that it does not subscribe to, or
// were already finished or parked out of order.
func (r logReader) countAfterCursor(ctx context.Context, q store.Querier, limit int64) (counts lagCounts, err error) {
	query := `
		SELECT n, n_subscribed, n_finished_or_parked, n_unread, last,
			coalesce((SELECT max(position) FROM outbox), 0),
			(SELECT created_at FROM outbox WHERE position = first)
		FROM (
			SELECT
				count(*) AS n,
				count(*) FILTER (WHERE subscribed) AS n_subscribed,
				count(*) FILTER (WHERE finished_or_parked) AS n_finished_or_parked,
				count(*) FILTER (WHERE subscribed AND NOT finished_or_parked) AS n_unread,
				coalesce(max(position), 0) AS last,
				min(position) FILTER (WHERE subscribed AND NOT finished_or_parked) AS first
			FROM ` + eventsAfterCursorSQL + `)`

	err = q.QueryRowContext(ctx, query, r.args(limit)...).Scan(
		&counts.scanned, &counts.subscribed, &counts.finishedOrParked, &counts.unread,
		&counts.lastScannedPosition, &counts.head, &counts.firstUnreadCreatedAt)
	return counts, err
}

// estimateLag estimates how many events a consumer or relay has yet to read. It counts exactly up
// to scanLimit, and extrapolates to the rest of the log. A sample without an unread event says
// little, so allowFullScan makes it count the whole rest in that case.
func (r logReader) estimateLag(ctx context.Context, q store.Querier, allowFullScan bool) (lagCounts, error) {
	counts, err := r.countAfterCursor(ctx, q, r.scanLimit())
	if err != nil {
		return counts, err
	}
	if counts.scanned < r.scanLimit() {
		return counts, nil
	}
	if counts.unread == 0 && allowFullScan {
		return r.countAfterCursor(ctx, q, noLimit)
	}

	// Assume that the rest of the log has the same share of subscribed events, all of them unread.
	positionsScanned := float64(counts.lastScannedPosition - r.cursor)
	positionsLeft := float64(counts.head - counts.lastScannedPosition)
	counts.unread += int64(positionsLeft * float64(counts.subscribed) / positionsScanned)
	return counts, nil
}

// ReadLag adds the unread events to the backlog. Call ReadParked first, in the same snapshot.
//
// It counts the first CountLimit events exactly, and extrapolates the rest. If none of those events
// is for the consumer, allowFullScan makes it read the rest of the log.
func (b *Backlog) ReadLag(
	ctx context.Context, q store.Querier, name string, cursor int64, now time.Time, allowFullScan bool,
) error {
	reader, err := loadLogReader(ctx, q, name, cursor)
	if err != nil {
		return err
	}
	counts, err := reader.estimateLag(ctx, q, allowFullScan)
	if err != nil {
		return err
	}

	b.LagEvents = counts.unread
	b.FinishedOrParkedAhead = counts.finishedOrParked
	b.Waiting += counts.unread
	b.Due = counts.unread + b.Parked - b.AwaitingNotBefore
	if counts.firstUnreadCreatedAt.Valid {
		age := now.Sub(fromMicros(counts.firstUnreadCreatedAt.V))
		b.LagSeconds = max(0, age.Seconds()) // The writer's clock may have been ahead.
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

// readFirstUnread returns the position, the time and the headers of the first few unread events.
func readFirstUnread(ctx context.Context, q store.Querier, name string, cursor int64) ([]outbox.Record, error) {
	reader, err := loadLogReader(ctx, q, name, cursor)
	if err != nil {
		return nil, err
	}

	query := `
		SELECT position, created_at, headers
		FROM outbox
		WHERE position IN (
			SELECT position FROM ` + eventsAfterCursorSQL + `
			WHERE subscribed AND NOT finished_or_parked
			LIMIT ?6)
		ORDER BY position`
	args := append(reader.args(reader.scanLimit()), oldestSampleSize)

	scan := func(rows *sql.Rows, e *outbox.Record) error {
		var createdAt int64
		err := rows.Scan(&e.Position, &createdAt, &e.RawHeaders)
		e.CreatedAt = fromMicros(createdAt)
		return err
	}
	return store.All(ctx, q, scan, query, args...)
}

// RecentCounts counts the finished events near a target's cursor.
type RecentCounts struct {
	Delivered int64 `json:"delivered"`
	Skipped   int64 `json:"skipped"` // The target's `when` has filtered these out.
}

// CountRecent counts the events that a target has delivered or filtered out, among the CountLimit
// events on each side of its cursor. Each event costs up to three look-ups.
func CountRecent(ctx context.Context, q store.Querier, name string, cursor int64) (*RecentCounts, error) {
	// In the inbox, applied_at is the time of the delivery, or one of two marks for a skipped event.
	// The consumer may have finished events beyond its cursor ?2, up to the position ?3.
	const filteredMark, overtakenMark = `0`, parked.Overtaken
	const query = `
		SELECT
			count(*) FILTER (WHERE i.applied_at NOT IN (` + filteredMark + `, ` + overtakenMark + `)),
			count(*) FILTER (WHERE i.applied_at = ` + filteredMark + ` AND NOT ` + parked.IsSuperseded + `)
		FROM (
			SELECT * FROM (
				SELECT position, event_id FROM outbox WHERE position <= ?2 ORDER BY position DESC LIMIT ?4)
			UNION ALL SELECT * FROM (
				SELECT position, event_id FROM outbox WHERE position > ?2 AND position <= ?3 ORDER BY position LIMIT ?4)
		) o
		CROSS JOIN outlog_inbox i ON i.consumer = ?1 AND i.event_id = o.event_id
		WHERE NOT ` + parked.IsDiscarded

	reader, err := loadLogReader(ctx, q, name, cursor)
	if err != nil {
		return nil, fmt.Errorf("count the recent deliveries of %s: %w", name, err)
	}

	var counts RecentCounts
	result := q.QueryRowContext(ctx, query, name, cursor, reader.aheadThrough, CountLimit)
	err = result.Scan(&counts.Delivered, &counts.Skipped)
	if err != nil {
		return nil, fmt.Errorf("count the recent deliveries of %s: %w", name, err)
	}
	return &counts, nil
}
