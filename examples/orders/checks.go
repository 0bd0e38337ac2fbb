package orders

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"outlog/store"
)

// The shop's checks, its experiments and its reset audit outlog's own tables. A program should not, because only
// outbox, outbox_status and outbox_append are promised to stay.

// Checks returns the service's consistency checks, which `outlog verify` runs. Each check
// reads one snapshot, so it is exact even while a node runs. It uses the cursor, the inbox
// and the parked rows to tell which events a consumer has applied. The checks scan each
// table a few times.
func Checks() []store.Check {
	return []store.Check{
		{Name: "orders and their events", Run: checkOrders},
		{Name: "one notification per event", Run: checkNotifications},
		{Name: "reserved stock", Run: checkInventory},
	}
}

// checkRule tests one invariant. For each violation, its query returns the item's id and a
// description. subject says what kind of item that is.
type checkRule struct{ subject, query string }

// firstViolation runs the rules, and returns the first violation as an error.
func firstViolation(ctx context.Context, q store.Querier, rules []checkRule) error {
	for _, r := range rules {
		var name, fault string
		found, err := store.Found(q.QueryRowContext(ctx, r.query+" LIMIT 1"), &name, &fault)
		if err != nil {
			return err
		}
		if found {
			return fmt.Errorf("%s %s %s", r.subject, name, fault)
		}
	}
	return nil
}

// withUnapplied returns a WITH clause that defines the table "unapplied". The table lists the order
// events that the consumer has not applied, because they are unread, parked, discarded or skipped.
func withUnapplied(consumer string) string {
	return strings.ReplaceAll(unappliedSQL, "$consumer", consumer)
}

// In unappliedSQL, left_out has the ranges of positions that were discarded or skipped.
// pruned_left_out has the parts of those ranges that are no longer in the log.
const unappliedSQL = `
WITH left_out (after_position, through_position, type) AS MATERIALIZED (
SELECT position - 1, position, '' FROM outlog_discards WHERE consumer = '$consumer'
UNION ALL
SELECT after_position, through_position, type FROM outlog_skips WHERE consumer = '$consumer'),
pruned_left_out (after_position, through_position, type) AS MATERIALIZED (
SELECT after_position, min(through_position, pruned_through), type
  FROM left_out, outlog_meta
 WHERE after_position < pruned_through),
unapplied (event_id, order_id, type) AS MATERIALIZED (
-- Events after the cursor that have no inbox row.
SELECT e.event_id, e.aggregate_id, e.type
  FROM outlog_consumers c
  JOIN outbox e ON e.position > c.position
 WHERE c.name = '$consumer' AND e.aggregate_type = 'order' AND e.type IN ('OrderCreated', 'OrderCancelled')
   AND NOT EXISTS (SELECT 1 FROM outlog_inbox i WHERE i.consumer = c.name AND i.event_id = e.event_id)
UNION
-- Parked events.
SELECT e.event_id, e.aggregate_id, e.type
  FROM outlog_parked k
  JOIN outbox e ON e.event_id = k.event_id
 WHERE k.consumer = '$consumer' AND e.aggregate_type = 'order' AND e.type IN ('OrderCreated', 'OrderCancelled')
UNION
-- Events that were left out, and are still in the log.
SELECT e.event_id, e.aggregate_id, e.type
  FROM left_out l
  JOIN outbox e ON e.position > l.after_position AND e.position <= l.through_position AND l.type IN ('', e.type)
 WHERE e.aggregate_type = 'order' AND e.type IN ('OrderCreated', 'OrderCancelled')
UNION
-- The last event of an order, if it was left out and then pruned. It gets a made-up id.
SELECT a.aggregate_id || a.version, a.aggregate_id,
       CASE a.version WHEN 1 THEN 'OrderCreated' ELSE 'OrderCancelled' END AS last_type
  FROM pruned_left_out l CROSS JOIN outlog_aggregates a
 WHERE a.aggregate_type = 'order'
   AND a.last_position > l.after_position AND a.last_position <= l.through_position
   AND l.type IN ('', last_type)
UNION
-- Likewise a pruned OrderCreated, found through the OrderCancelled that follows it.
SELECT e.aggregate_id || 1, e.aggregate_id, 'OrderCreated'
  FROM pruned_left_out l CROSS JOIN outbox e
 WHERE e.aggregate_type = 'order' AND e.type = 'OrderCancelled'
   AND e.previous_position > l.after_position AND e.previous_position <= l.through_position
   AND l.type IN ('', 'OrderCreated'))`

// createdPositionSQL is the position of an order's OrderCreated event, where "a" is the order's row
// of outlog_aggregates. It is NULL if even the later OrderCancelled has been pruned.
const createdPositionSQL = `CASE a.version WHEN 1 THEN a.last_position
                 ELSE (SELECT previous_position FROM outbox WHERE position = a.last_position) END`

// consumerProgress says which of the orders' events a consumer has applied.
type consumerProgress struct {
	hasRun          bool
	startPosition   int64 // The consumer ignores events up to this position.
	unappliedEvents int64
	isCountExact    bool // false if an event was left out and then pruned
}

// readProgress reads where a consumer started, and how many order events it has not applied. The
// count is not exact if skipped or discarded events were pruned. withUnapplied lists those ranges
// in the table pruned_left_out.
func readProgress(ctx context.Context, q store.Querier, consumer string) (p consumerProgress, err error) {
	err = q.QueryRowContext(ctx, withUnapplied(consumer)+`
		SELECT start_position, (SELECT count(*) FROM unapplied), NOT EXISTS (SELECT 1 FROM pruned_left_out)
		  FROM outlog_consumers WHERE name = ?`, consumer).Scan(&p.startPosition, &p.unappliedEvents, &p.isCountExact)
	if errors.Is(err, sql.ErrNoRows) {
		return consumerProgress{}, nil
	}
	if err != nil {
		return p, err
	}

	p.hasRun = true
	return p, nil
}

// counted returns a number with its noun, such as "1 order" or "2 orders".
func counted(number int64, noun string) string {
	if number == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", number, noun)
}
