package deploy

import (
	"context"
	"database/sql/driver"
	"encoding/json"

	"outlog/internal/engine/consumerstate"
	"outlog/outbox"
)

// event is what the rules know of an event.
type event struct {
	eventKind
	position int64
}

// eventOf reads the columns position, type and aggregate_type.
func eventOf(row []driver.Value) (e event) {
	e.position, _ = row[0].(int64)
	e.eventType, _ = row[1].(string)
	e.aggregateType, _ = row[2].(string)
	return e
}

// scan visits the events in a range that match one of some routes, in log order.
func scan(ctx context.Context, q Reader, after, through int64, routes []string, visit func(event)) error {
	query := `
		SELECT position, type, aggregate_type FROM outbox o
		WHERE position > ?1 AND position <= ?2 AND ` + consumerstate.RoutesEvent("o", "?3") + `
		ORDER BY position`

	return q.Scan(ctx, query, []any{after, through, jsonList(routes)}, func(row []driver.Value) bool {
		visit(eventOf(row))
		return true
	})
}

// findEarlier returns the positions in a range that precede a marked event of their aggregate. It follows
// previous_position, so it need not remember the aggregates.
func findEarlier(ctx context.Context, q Reader, after, through int64, isMarked func(event) bool) (*positionSet, error) {
	// A mirror lacks the events that the stream has refused. Only after such a gap is the aggregate remembered.
	const query = `
		SELECT position, type, aggregate_type, aggregate_id, previous_position,
			previous_position > ?1 AND NOT EXISTS (SELECT 1 FROM outbox WHERE position = o.previous_position)
		FROM outbox o
		WHERE position > ?1 AND position <= ?2
		ORDER BY position DESC`

	earlier := &positionSet{}
	hasGap := map[outbox.Aggregate]bool{}
	err := q.Scan(ctx, query, []any{after, through}, func(row []driver.Value) bool {
		e := eventOf(row)
		aggregate := outbox.Aggregate{Type: e.aggregateType}
		aggregate.ID, _ = row[3].(string)
		previous, _ := row[4].(int64)
		followsGap := row[5] == int64(1)

		if hasGap[aggregate] {
			earlier.add(e.position)
		}
		if previous <= after || !earlier.has(e.position) && !isMarked(e) {
			return true
		}
		if followsGap {
			hasGap[aggregate] = true
		} else {
			earlier.add(previous)
		}
		return true
	})
	return earlier, err
}

// visitLater visits the events up to a position that follow one of the marked events in their aggregate.
func visitLater(ctx context.Context, q Reader, marked *positionSet, through int64, visit func(event)) error {
	const query = `
		SELECT position, type, aggregate_type, previous_position FROM outbox
		WHERE position > ? AND position <= ?
		ORDER BY position`

	var later positionSet
	return q.Scan(ctx, query, []any{marked.first, through}, func(row []driver.Value) bool {
		previous, _ := row[3].(int64)
		if marked.has(previous) || later.has(previous) {
			e := eventOf(row)
			later.add(e.position)
			visit(e)
		}
		return true
	})
}

func jsonList[T any](values []T) string {
	list, _ := json.Marshal(append([]T{}, values...)) // The callers pass only strings, numbers and origins.
	return string(list)
}
