package delivery

import (
	"context"
	"encoding/json"
	"slices"

	"outlog/internal/base/received"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// waitsForTimerSQL holds if the event o is a reminder in the log, or waits behind one.
const waitsForTimerSQL = `(
	EXISTS (SELECT 1 FROM outlog_timers WHERE event_id = o.event_id) OR EXISTS (
		SELECT 1 FROM outlog_timers t CROSS JOIN outbox reminder USING (event_id)
		WHERE t.aggregate_id = o.aggregate_id AND t.aggregate_type = o.aggregate_type AND t.cancelled_at IS NULL AND t.in_log = 1
			AND reminder.position < o.position))`

// SiteBacklog counts the events that headquarters can expect from a site. It leaves out those that wait
// for a timer, which may be cancelled or not be due for months. Events from other services are never uploaded.
//
// It remembers what it has read, so that a long backlog is not read again for each request. The
// zero value is ready to use. It is not safe for concurrent use.
type SiteBacklog struct {
	scanned  positionRange
	expected []positionRange // They are sorted, and have an event at every position.
}

type positionRange struct{ after, through int64 }

// Read counts the events that a site still has to send to headquarters:
// those after cursor, and those that are parked. It also returns some of their ids,
// separated by spaces: up to n of the parked ones, and the first and last n of the others.
//
// cursor includes the request that is being sent. savedCursor is the stored cursor, which does not.
func (b *SiteBacklog) Read(
	ctx context.Context, q store.Querier, savedCursor, cursor int64, n int,
) (count int64, ids string, err error) {
	// The query counts the parked events, and looks up the ids. ?3 has the positions of the others.
	const query = `
		WITH failed AS (
			SELECT position FROM outlog_parked o
			WHERE consumer = '` + parked.Upstream + `' AND position <= ?1 AND NOT ` + waitsForTimerSQL + `)
		SELECT (SELECT count(*) FROM failed), coalesce(group_concat(event_id, ' '), '')
		FROM outbox
		WHERE position IN (
			SELECT * FROM (SELECT position FROM failed ORDER BY position LIMIT ?2)
			UNION ALL SELECT value FROM json_each(?3))`

	if err := b.updateExpected(ctx, q, min(savedCursor, cursor)); err != nil {
		return 0, "", err
	}
	unread, ends := b.expectedAfter(cursor, n)
	positions, err := json.Marshal(ends)
	if err != nil {
		return 0, "", err
	}

	var failed int64
	err = q.QueryRowContext(ctx, query, cursor, n, string(positions)).Scan(&failed, &ids)
	return failed + unread, ids, err
}

// updateExpected updates the cached list of the events after cursor that headquarters can expect from this
// site (b.expected). It reads only the events that were appended since the last call.
func (b *SiteBacklog) updateExpected(ctx context.Context, q store.Querier, cursor int64) error {
	const query = `
		SELECT position, ` + received.IsOwnSQL + ` AND NOT ` + waitsForTimerSQL + `
		FROM outbox o
		WHERE position > ?
		ORDER BY position`

	// Start over if the cursor has left the cached range.
	if cursor < b.scanned.after || cursor >= b.scanned.through {
		*b = SiteBacklog{scanned: positionRange{cursor, cursor}}
	}

	rows, err := q.QueryContext(ctx, query, b.scanned.through)
	if err != nil {
		return err
	}
	defer rows.Close()

	for rows.Next() {
		var position int64
		var isExpected bool
		if err := rows.Scan(&position, &isExpected); err != nil {
			return err
		}

		if isExpected {
			b.expect(position)
		}
		b.scanned.through = position
	}
	return rows.Err()
}

// expect adds a position to b.expected, by extending the last range if possible.
func (b *SiteBacklog) expect(position int64) {
	if last := len(b.expected) - 1; last >= 0 && b.expected[last].through == position-1 {
		b.expected[last].through = position
		return
	}
	b.expected = append(b.expected, positionRange{position - 1, position})
}

// expectedAfter counts the events after cursor that headquarters can expect from this site, from
// the cached ranges. It also returns the positions of the first and the last n, which may overlap.
func (b *SiteBacklog) expectedAfter(cursor int64, n int) (count int64, ends []int64) {
	var first, last []int64
	for _, r := range b.expected {
		after := max(r.after, cursor)
		count += max(0, r.through-after)
		for position := after + 1; position <= r.through && len(first) < n; position++ {
			first = append(first, position)
		}
	}
	for _, r := range slices.Backward(b.expected) {
		for position := r.through; position > max(r.after, cursor) && len(last) < n; position-- {
			last = append(last, position)
		}
	}
	return count, append(first, last...)
}
