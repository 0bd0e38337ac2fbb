package admin

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"outlog/internal/deliver/document"
	"outlog/outbox"
	"outlog/store"
)

// Named returns the events that match a name, as for Explain: an event id, an aggregate id or
// a position. more is how many events the aggregates have beyond the first 100 of each.
// Errors: outbox.ErrNotFound.
func Named(ctx context.Context, db *store.DB, what string) (list []outbox.Record, more int, err error) {
	ids, err := EventIDs(ctx, db, what)
	if err != nil {
		return nil, 0, err
	}
	err = inSnapshot(ctx, db, func(q store.Querier) (err error) {
		list, more, err = find(ctx, q, what, ids)
		return err
	})
	return list, more, err
}

// Search looks for events, the newest first. Its zero value finds all.
type Search struct {
	Type         string    // of the event; * matches any text
	Text         string    // exact text in the payload or the headers
	Since, Until time.Time // when it was appended, by the writer's clock
	Before       int64     // only at lower positions. 0: from the end
}

// Found is the result of one call of Find.
type Found struct {
	Events []document.Event // without payload
	// Through is the lowest position that was searched. Next is where to continue, 0
	// when the search is complete.
	Through, Next int64
}

const (
	searchRows   = 50                     // most events per call of Find
	searchWithin = 250 * time.Millisecond // longest call of Find
	searchChunk  = 2000                   // positions per statement
)

// Find searches for at most a quarter of a second, so that a long log does not hold up
// other readers and writers. The caller continues with Before = Next.
func (s Search) Find(ctx context.Context, db *store.DB) (f Found, err error) {
	q := db.Reader()
	lowest, before, err := s.span(ctx, q)
	if err != nil {
		return f, err
	}
	if s.Before > 0 {
		before = min(before, s.Before)
	}
	for began := time.Now(); before > lowest && len(f.Events) < searchRows && time.Since(began) < searchWithin; {
		from := max(lowest, before-searchChunk)
		events, err := store.All(ctx, q, func(rows *sql.Rows, e *document.Event) error {
			var at int64
			err := rows.Scan(&e.Position, &e.EventID, &e.AggregateType, &e.AggregateID, &e.AggregateVersion, &e.Type, &at)
			e.CreatedAt = time.UnixMicro(at).UTC()
			return err
		}, `SELECT position, event_id, aggregate_type, aggregate_id, aggregate_version, type, created_at FROM outbox
			WHERE position >= ?1 AND position < ?2 AND (?3 = '' OR type = ?3 OR type GLOB ?3)
			  AND (?4 = '' OR instr(payload, CAST(?4 AS BLOB)) > 0 OR instr(headers, ?4) > 0)
			ORDER BY position DESC LIMIT ?5`, from, before, s.Type, s.Text, searchRows-len(f.Events))
		if err != nil {
			return f, err
		}
		f.Events = append(f.Events, events...)
		before = from
		if len(f.Events) == searchRows {
			before = f.Events[searchRows-1].Position
		}
	}
	f.Through = before
	if before > lowest {
		f.Next = before
	}
	return f, nil
}

// span returns the first position of the search's period, and the position after its last.
func (s Search) span(ctx context.Context, q store.Querier) (lowest, beyond int64, err error) {
	err = q.QueryRowContext(ctx, `SELECT pruned_through + 1, coalesce((SELECT max(position) FROM outbox), 0) + 1 FROM outlog_meta`).Scan(&lowest, &beyond)
	if err == nil && !s.Until.IsZero() {
		beyond, err = firstAfter(ctx, q, s.Until.UnixMicro(), lowest, beyond)
	}
	if err == nil && !s.Since.IsZero() {
		lowest, err = firstAfter(ctx, q, s.Since.UnixMicro()-1, lowest, beyond)
	}
	return lowest, beyond, err
}

// firstAfter returns the first position whose event was appended after a time, from
// lowest on; beyond if there is none. It uses binary search, which assumes that the
// clock only moved forward: around a step back, the result may be off by the events
// of that period.
func firstAfter(ctx context.Context, q store.Querier, micros, lowest, beyond int64) (int64, error) {
	for lowest < beyond {
		middle := lowest + (beyond-lowest)/2
		var position, at int64
		err := q.QueryRowContext(ctx, `SELECT position, created_at FROM outbox WHERE position >= ? ORDER BY position LIMIT 1`, middle).Scan(&position, &at)
		switch {
		case errors.Is(err, sql.ErrNoRows) || err == nil && (at > micros || position >= beyond):
			beyond = middle
		case err != nil:
			return 0, err
		default:
			lowest = position + 1
		}
	}
	return beyond, nil
}
