package relay

import (
	"context"
	"fmt"
	"time"

	"outlog/store"
)

// leftOutEvents describes the late events, mostly reminders, that were published within MaxAge but
// are not on a rebuilt stream. See lastExpiredPosition.
type leftOutEvents struct {
	count     int64
	positions string        // the first 20
	age       time.Duration // since the oldest was appended
}

// findLeftOut returns the recently published events that a stream lacks if it is filled from cursor.
func (s *storage) findLeftOut(ctx context.Context, tx *store.Tx, cursor Cursor, maxAge time.Duration) (leftOutEvents, error) {
	query := `
		WITH left_out AS (
			SELECT position, created_at
			FROM ` + s.tables.publications + `
			CROSS JOIN outbox ON position BETWEEN first_position AND last_position
			WHERE published_at >= ?1 AND last_position <= ?2 AND ` + sqlEventAfterPruned + `
		)
		SELECT count(*), coalesce(min(created_at), 0),
			coalesce((SELECT group_concat(position) FROM (SELECT position FROM left_out ORDER BY 1 LIMIT 20)), '')
		FROM left_out`

	var events leftOutEvents
	var oldestAt int64
	row := tx.QueryRowContext(ctx, query, tx.Now().Add(-maxAge).UnixMicro(), cursor.Position)
	if err := row.Scan(&events.count, &oldestAt, &events.positions); err != nil {
		return events, fmt.Errorf("find the events that the new stream lacks: %w", err)
	}
	events.age = tx.Now().Sub(time.UnixMicro(oldestAt))
	return events, nil
}

// reportLeftOut warns of events that a reader of the stream may have missed without noticing.
func (r *reconciler) reportLeftOut(events leftOutEvents) {
	if events.count == 0 {
		return
	}

	days := events.age/(24*time.Hour) + 2 // This leaves the operator at least one day.
	r.opts.Logger.Warn("the rebuilt stream lacks reminders that were published recently",
		"events", events.count,
		"first_positions", events.positions,
		"advice", fmt.Sprintf("if a mirror or another reader had not read them yet, append them again; "+
			"or, in Go, raise StreamMaxAge to %d days and rebuild the stream once more", days))
}
