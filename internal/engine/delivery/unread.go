package delivery

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strconv"
	"time"

	"outlog/internal/base/received"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// logReader is a consumer or relay, with the values that are needed to find its unread events.
type logReader struct {
	name                 string
	cursor, aheadThrough int64
	types                string // a JSON array of patterns, or "" for a relay, which reads all types

	// onlyPositions is a JSON array that limits the events to examine, or "".
	onlyPositions string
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

// isForReaderSQL returns the condition that the event o is meant for a reader, given the expression for its
// types. A relay sends no received events.
func isForReaderSQL(types string) string {
	return `iif(` + types + ` = '', ` + received.IsOwnSQL + `, ` + consumerstate.RoutesEvent("o", types) + `)`
}

// eventsAfterCursorSQL selects the events after a cursor; logReader.args supplies its parameters.
// Beyond ahead_through it checks only the inbox. The only rows there are discards that a reset has
// kept.
func (r logReader) eventsAfterCursorSQL() string {
	isSelected := `position > ?2`
	if r.onlyPositions != "" {
		isSelected = `position IN (SELECT value FROM json_each(?6))`
	}

	return `(
		SELECT
			position,
			CASE WHEN position <= ?3 THEN ` + parked.IsFinishedOrParked + `
				ELSE ?4 <> '' AND ` + parked.InInbox + `
			END AS finished_or_parked,
			` + isForReaderSQL("?4") + ` AS is_subscribed
		FROM outbox o
		WHERE ` + isSelected + `
		ORDER BY position
		LIMIT ?5)`
}

// noLimit is the value of LIMIT with which SQLite returns all rows.
const noLimit = -1

// args returns the arguments with which eventsAfterCursorSQL selects up to limit events.
func (r logReader) args(limit int64) []any {
	return []any{r.name, r.cursor, r.aheadThrough, r.types, limit, r.onlyPositions}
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
	unread           int64 // subscribed, and neither finished nor parked

	isProvisional        bool // whether another search may find more events
	lastScannedPosition  int64
	firstUnreadCreatedAt sql.Null[int64]
	first, last          int64 // positions of unread events, or 0
}

// add adds the counts of the events that follow.
func (c *lagCounts) add(rest lagCounts) {
	c.scanned += rest.scanned
	c.subscribed += rest.subscribed
	c.finishedOrParked += rest.finishedOrParked
	c.unread += rest.unread

	c.lastScannedPosition = max(c.lastScannedPosition, rest.lastScannedPosition)
	c.firstUnreadCreatedAt = cmp.Or(c.firstUnreadCreatedAt, rest.firstUnreadCreatedAt)
	c.first = cmp.Or(c.first, rest.first)
	c.last = max(c.last, rest.last)
}

// countAfterCursor examines up to limit events after the cursor of a consumer or relay, and counts
// how many of them it has yet to read. The others are of types that it does not subscribe to, or
// were already finished or parked out of order.
func (r logReader) countAfterCursor(ctx context.Context, q store.Querier, limit int64) (counts lagCounts, err error) {
	query := `
		SELECT *, (SELECT created_at FROM outbox WHERE position = first)
		FROM (
			SELECT
				count(*),
				count(*) FILTER (WHERE is_subscribed),
				count(*) FILTER (WHERE finished_or_parked),
				count(*) FILTER (WHERE is_subscribed AND NOT finished_or_parked),
				coalesce(max(position), 0),
				coalesce(min(position) FILTER (WHERE is_subscribed AND NOT finished_or_parked), 0) AS first,
				coalesce(max(position) FILTER (WHERE is_subscribed AND NOT finished_or_parked), 0)
			FROM ` + r.eventsAfterCursorSQL() + `)`

	err = q.QueryRowContext(ctx, query, r.args(limit)...).Scan(
		&counts.scanned, &counts.subscribed, &counts.finishedOrParked, &counts.unread,
		&counts.lastScannedPosition, &counts.first, &counts.last, &counts.firstUnreadCreatedAt)
	return counts, err
}

// estimateLag estimates how many events a consumer or relay has yet to read. It counts exactly up
// to scanLimit of its own events, and extrapolates to the rest of the log. A sample without an unread
// event says little, so allowFullScan makes it count the whole rest in that case.
func (r logReader) estimateLag(ctx context.Context, q store.Querier, allowFullScan bool) (lagCounts, error) {
	counts, err := r.countAfterCursor(ctx, q, r.scanLimit())
	if err != nil {
		return counts, err
	}
	if counts.scanned < r.scanLimit() {
		return counts, nil
	}
	if counts.unread == 0 && allowFullScan {
		r.cursor = counts.lastScannedPosition
		rest, err := r.countAfterCursor(ctx, q, noLimit)
		counts.add(rest)
		return counts, err
	}

	// If most of the sample is the consumer's own, it shows a large backlog, and is close enough.
	if counts.subscribed < counts.scanned/2 {
		if counts, err = r.countSubscribed(ctx, q); err != nil {
			return counts, err
		}
	}

	// Assume that the rest of the log has the same share of subscribed events, all of them unread.
	eventsLeft, err := CountEventsAfter(ctx, q, counts.lastScannedPosition)
	if err != nil {
		return counts, err
	}
	counts.unread += eventsLeft * counts.subscribed / counts.scanned
	return counts, nil
}

// cachedLag is estimateLag with the cache of q, if that has one.
func (r logReader) cachedLag(ctx context.Context, q store.Querier, allowFullScan bool) (lagCounts, error) {
	key := cacheKey{fmt.Sprint("unread after ", r.cursor, allowFullScan), r.name}
	counts, err := cached(q, key, func() (lagCounts, error) { return r.estimateLag(ctx, q, allowFullScan) })
	if counts.isProvisional {
		forget(q, key)
	}
	return counts, err
}

// countSubscribed is countAfterCursor for a sample of only the consumer's own events. In its result,
// scanned counts the events of all types in the part of the log that the sample stands for.
func (r logReader) countSubscribed(ctx context.Context, q store.Querier) (lagCounts, error) {
	found, isComplete, err := r.findSubscribed(ctx, q)
	if err != nil {
		return lagCounts{}, err
	}
	r.onlyPositions = found.positionsJSON()
	counts, err := r.countAfterCursor(ctx, q, noLimit)
	if err != nil {
		return counts, err
	}

	// A full sample is extrapolated from its first event on, because its type may have begun there.
	if counts.scanned == r.scanLimit() {
		found.after = found.positions[0] - 1
	}
	fromStart, startErr := CountEventsAfter(ctx, q, found.after)
	fromEnd, endErr := CountEventsAfter(ctx, q, found.through)

	counts.scanned = max(fromStart-fromEnd, 1)
	counts.lastScannedPosition = found.through
	counts.isProvisional = !isComplete
	return counts, errors.Join(startErr, endErr)
}

// CountEventsAfter returns how many events of any type follow a cursor, without reading them. It
// subtracts positions, and leaves out the 500,000 that each restore of a backup skips.
func CountEventsAfter(ctx context.Context, q store.Querier, cursor int64) (int64, error) {
	// A step is shorter than a restore's gap, so the first and last event in it have no gap between them.
	const step = 250_000
	const query = `
		SELECT first, (SELECT max(position) FROM outbox WHERE position <= first + ?2)
		FROM (SELECT position AS first FROM outbox WHERE position > ?1 ORDER BY position LIMIT 1)`

	var count int64
	for {
		var first, last int64
		found, err := store.Found(q.QueryRowContext(ctx, query, cursor, step), &first, &last)
		if err != nil {
			return 0, err
		}
		if !found || last <= cursor { // Only a damaged log returns positions out of order.
			return count, nil
		}
		count += last - first + 1
		cursor = last
	}
}

// ReadLag counts the unread events, and the waiting events of each kind. Call ReadParked first, in
// the same snapshot.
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
	counts, err := reader.cachedLag(ctx, q, allowFullScan)
	if err != nil {
		return err
	}

	b.LagEvents = counts.unread
	b.FinishedOrParkedAhead = counts.finishedOrParked
	if counts.firstUnreadCreatedAt.Valid {
		age := now.Sub(fromMicros(counts.firstUnreadCreatedAt.V))
		b.LagSeconds = max(0, age.Seconds()) // The writer's clock may have been ahead.
	}

	var states stateCounts
	areAllParkedFailing := b.Parked == b.Failing && b.Failing <= CountLimit
	if !areAllParkedFailing {
		if states, err = countParkedStates(ctx, q, name, b.IsInterrupted); err != nil {
			return err
		}
	}
	if b.Failing > 0 && !b.IsInterrupted {
		if b.InFlightAgain, err = countRunningAgain(ctx, q, name); err != nil {
			return err
		}
		b.InFlightAgain = min(b.InFlightAgain, b.Failing) // The two were read at different times.
	}
	b.InFlight = states.running
	b.Waiting = counts.unread + states.waiting + states.running
	b.Due = b.Waiting + b.Failing
	if b.Due == 0 {
		return nil
	}

	first, err := reader.readCounted(ctx, q, counts)
	if err != nil {
		return err
	}
	delay, err := readDelayWith(ctx, q, name, first, now)
	b.DelaySeconds = delay.Age.Seconds()
	return err
}

// readFirstUnread returns the position and the time of the first few unread events.
func readFirstUnread(ctx context.Context, q store.Querier, name string, cursor int64) ([]outbox.Record, error) {
	// Most backlogs are short or begin with the consumer's own events, and need not be counted.
	const firstEvents = 10 * oldestSampleSize

	reader, err := loadLogReader(ctx, q, name, cursor)
	if err != nil {
		return nil, err
	}
	due, err := reader.readFirst(ctx, q, firstEvents)
	if err != nil {
		return nil, err
	}
	backlog, err := CountEventsAfter(ctx, q, cursor)
	if err != nil {
		return nil, err
	}
	if len(due) == oldestSampleSize || backlog <= firstEvents {
		return due, nil
	}

	const allowFullScan = false
	counts, err := reader.cachedLag(ctx, q, allowFullScan)
	if err != nil {
		return nil, err
	}
	return reader.readCounted(ctx, q, counts)
}

// readCounted returns the first few of the unread events that a count has met.
func (r logReader) readCounted(ctx context.Context, q store.Querier, counts lagCounts) ([]outbox.Record, error) {
	if counts.first == 0 {
		return nil, nil
	}
	r.cursor = counts.first - 1
	return r.readFirst(ctx, q, min(counts.last-r.cursor, r.scanLimit()))
}

// readFirst returns the first few unread events among limit.
func (r logReader) readFirst(ctx context.Context, q store.Querier, limit int64) ([]outbox.Record, error) {
	query := `
		SELECT o.position, o.created_at
		FROM ` + r.eventsAfterCursorSQL() + ` event
		CROSS JOIN outbox o ON o.position = event.position
		WHERE is_subscribed AND NOT finished_or_parked
		LIMIT ` + strconv.Itoa(oldestSampleSize)

	scan := func(rows *sql.Rows, event *outbox.Record) error {
		var createdAt int64
		err := rows.Scan(&event.Position, &createdAt)
		event.CreatedAt = fromMicros(createdAt)
		return err
	}
	return cached(q, cacheKey{fmt.Sprint("first after ", r.cursor, limit), r.name}, func() ([]outbox.Record, error) {
		return store.All(ctx, q, scan, query, r.args(limit)...)
	})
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
	const filteredMark, overtakenMark = `0`, parked.LeftOut
	const isCancelledReminder = `EXISTS (SELECT 1 FROM outlog_timers WHERE event_id = o.event_id)`
	const query = `
		SELECT
			count(*) FILTER (WHERE i.applied_at NOT IN (` + filteredMark + `, ` + overtakenMark + `)),
			count(*) FILTER (WHERE i.applied_at = ` + filteredMark + ` AND NOT ` + isCancelledReminder + `)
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
