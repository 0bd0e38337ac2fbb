package admin

import (
	"context"
	"iter"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/base/logrow"
	"outlog/internal/base/received"
	"outlog/internal/engine/delivery"
	"outlog/outbox"
	"outlog/store"
)

// selectSummary selects the columns that a list of events shows. It omits the payload.
const selectSummary = `
	SELECT position, event_id, aggregate_type, aggregate_id, aggregate_version, type, headers, created_at`

// NewestFirst yields the events of an aggregate without their payloads. For the zero Aggregate
// it yields the whole log. It reads lazily and holds a connection meanwhile, so the loop's body
// must not run queries.
func NewestFirst(ctx context.Context, q store.Querier, a outbox.Aggregate) iter.Seq2[outbox.Record, error] {
	if a == (outbox.Aggregate{}) {
		return readSummaries(ctx, q, selectSummary+`
			FROM outbox
			WHERE position > `+logrow.PrunedThroughSQL+`
			ORDER BY position DESC`)
	}

	// The recursion merges the chains of all sources, newest event first. An outer ORDER BY would make SQLite
	// read the whole chains before it returns a row.
	return readSummaries(ctx, q, `
		WITH RECURSIVE chain (at) AS (
			SELECT last_position FROM outlog_aggregates WHERE aggregate_type = ?1 AND `+received.MatchesSQL("aggregate_id", "?2")+`
			UNION ALL
			SELECT previous_position FROM chain CROSS JOIN outbox ON position = at
			ORDER BY 1 DESC
		)`+selectSummary+`
		FROM chain
		CROSS JOIN outbox ON position = at`, a.Type, a.ID)
}

// readSummaries yields the rows of a query that has the columns of selectSummary.
func readSummaries(ctx context.Context, q store.Querier, query string, args ...any) iter.Seq2[outbox.Record, error] {
	return func(yield func(outbox.Record, error) bool) {
		rows, err := q.QueryContext(ctx, query, args...)
		if err != nil {
			yield(outbox.Record{}, err)
			return
		}
		defer rows.Close()

		for rows.Next() {
			var r outbox.Record
			var createdAt int64
			err := rows.Scan(&r.Position, &r.EventID, &r.AggregateType, &r.AggregateID,
				&r.AggregateVersion, &r.Type, &r.RawHeaders, &createdAt)
			r.CreatedAt = fromMicros(createdAt)
			if !yield(r, err) {
				return
			}
		}
		if err := rows.Err(); err != nil {
			yield(outbox.Record{}, err)
		}
	}
}

// listAggregate returns the newest MaxEvents events of an aggregate, and the older events that
// block them, in log order. isTruncated is true if the aggregate has more than MaxEvents events.
func listAggregate(
	ctx context.Context, q store.Querier, a outbox.Aggregate,
) (events []outbox.Record, isTruncated bool, err error) {
	for event, err := range NewestFirst(ctx, q, a) {
		if err != nil {
			return nil, false, err
		}
		if len(events) == MaxEvents {
			isTruncated = true
			break
		}
		events = append(events, event)
	}
	slices.Reverse(events)
	if !isTruncated {
		return events, false, nil
	}

	ids, err := delivery.Blockers(ctx, q, a, events[0].Position)
	if err != nil {
		return nil, false, err
	}
	blockers, err := readEvents(ctx, q, ids)
	if err != nil {
		return nil, false, err
	}
	return append(blockers, events...), true, nil
}

// ListCommand returns the command that lists all events of an aggregate.
func ListCommand(a outbox.Aggregate) string {
	return "outlog events --aggregate " + human.ShellQuote(a.Type+"/"+a.ID) + " --limit 0"
}
