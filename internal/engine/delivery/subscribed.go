package delivery

import (
	"context"
	"encoding/json"
	"fmt"

	"outlog/store"
)

// A long backlog may consist mostly of other types. Its first events then say
// nothing about a consumer's own. So a cheaper query searches for those, and only they are examined.

// maxSearchedEvents limits one search. With a CountCache, the next search continues where it ended.
const maxSearchedEvents = 10 * CountLimit

// subscribedEvents lists a consumer's events in a range of the log. An event
// that it leaves out never belongs to it later, so commits do not make the list incomplete.
type subscribedEvents struct {
	types          string
	lastLateID     int64 // changes when a mirror inserts an event below others
	after, through int64
	positions      []int64
}

func (s subscribedEvents) positionsJSON() string {
	text, _ := json.Marshal(append([]int64{}, s.positions...))
	return string(text)
}

// findSubscribed returns the first scanLimit subscribed events after the cursor. isComplete is false if
// the search has stopped at maxSearchedEvents.
func (r logReader) findSubscribed(ctx context.Context, q store.Querier) (found subscribedEvents, isComplete bool, err error) {
	const selectEnds = `
		SELECT coalesce((SELECT min(position) FROM outbox WHERE position > ?), 0), coalesce((SELECT max(position) FROM outbox), 0)`
	search := `
		SELECT position FROM outbox o
		WHERE position > ?1 AND position <= ?2
			AND ` + isForReaderSQL("?3") + `
		ORDER BY position
		LIMIT ?4`

	if found, err = r.resumeSearch(ctx, q); err != nil {
		return found, false, err
	}
	var next, head int64
	if err := q.QueryRowContext(ctx, selectEnds, found.through).Scan(&next, &head); err != nil {
		return found, false, err
	}

	end := max(found.through, min(head, next+maxSearchedEvents))
	missing := r.scanLimit() - int64(len(found.positions))
	more, err := store.All(ctx, q, scanOne[int64], search, found.through, end, r.types, missing)
	if err != nil {
		return found, false, fmt.Errorf("search the backlog of %s: %w", r.name, err)
	}
	found.positions = append(found.positions, more...)
	found.through = end

	isFull := int64(len(more)) == missing
	if isFull {
		found.through = found.positions[len(found.positions)-1]
	}
	if snapshot, hasCache := q.(cachingSnapshot); hasCache {
		snapshot.searches.Store(r.name, found)
	}
	return found, isFull || end >= head, nil
}

// resumeSearch returns what is still valid of the consumer's last search, or an empty range.
func (r logReader) resumeSearch(ctx context.Context, q store.Querier) (found subscribedEvents, err error) {
	const selectLastLate = `SELECT coalesce(max(id), 0) FROM outlog_late`
	const selectRemaining = `SELECT value FROM json_each(?) WHERE value > ? LIMIT ?`

	found = subscribedEvents{types: r.types, after: r.cursor, through: r.cursor}
	snapshot, hasCache := q.(cachingSnapshot)
	if !hasCache {
		return found, nil
	}
	if err := q.QueryRowContext(ctx, selectLastLate).Scan(&found.lastLateID); err != nil {
		return found, err
	}

	stored, _ := snapshot.searches.Load(r.name)
	last, _ := stored.(subscribedEvents)
	coversCursor := last.after <= r.cursor && r.cursor < last.through
	if !coversCursor || last.types != r.types || last.lastLateID != found.lastLateID {
		return found, nil
	}

	found.through = last.through
	found.positions, err = store.All(ctx, q, scanOne[int64], selectRemaining, last.positionsJSON(), r.cursor, r.scanLimit())
	return found, err
}
