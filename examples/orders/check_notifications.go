package orders

import (
	"context"
	"fmt"

	"outlog/store"
)

// notificationRules check that each applied event has exactly one notification. The ids of pruned
// events are no longer known, so their notifications are compared with the orders instead.
var notificationRules = []checkRule{
	// Each applied event in the log has a matching notification.
	{"event", `
` + withUnapplied(Notifications) + `
SELECT e.event_id, CASE WHEN n.event_id IS NULL THEN 'is applied but has no notification'
                        ELSE 'has a notification of another kind or order' END
  FROM outlog_consumers c
  JOIN outbox e ON e.position > c.start_position
  LEFT JOIN notifications n ON n.event_id = e.event_id
 WHERE c.name = 'notifications' AND e.aggregate_type = 'order' AND e.type IN ('OrderCreated', 'OrderCancelled')
   AND e.event_id NOT IN (SELECT event_id FROM unapplied)
   AND (n.order_id, n.kind) IS NOT
       (e.aggregate_id, CASE e.type WHEN 'OrderCreated' THEN 'order_created' ELSE 'order_cancelled' END)`},

	// An event that is not applied has no notification.
	{"event", `
` + withUnapplied(Notifications) + `
SELECT u.event_id, 'is not applied but has a notification'
  FROM unapplied u
  JOIN notifications n ON n.event_id = u.event_id`},

	// Each notification belongs to an order's event, which is in the log or has been pruned.
	{"notification", `
SELECT n.event_id, 'has no event' FROM outlog_meta m, notifications n
  LEFT JOIN outbox e ON e.event_id = n.event_id
  LEFT JOIN outlog_aggregates a ON a.aggregate_type = 'order' AND a.aggregate_id = n.order_id
 WHERE CASE
       WHEN e.event_id IS NOT NULL THEN e.aggregate_type <> 'order' OR e.type NOT IN ('OrderCreated', 'OrderCancelled')
       WHEN a.version IS NULL THEN 1
       WHEN n.kind = 'order_created' THEN ` + createdPositionSQL + ` > m.pruned_through
       ELSE a.version < 2 OR a.last_position > m.pruned_through END`},

	// No pruned event has two notifications. checkNotifications counts whether any is missing.
	{"order", `
SELECT n.order_id, 'has several notifications ' || n.kind
  FROM notifications n
  LEFT JOIN outbox e ON e.event_id = n.event_id
 WHERE e.event_id IS NULL
 GROUP BY n.order_id, n.kind HAVING count(*) > 1`},
}

// checkNotifications verifies that each applied event has exactly one notification. If so, it
// returns a summary for `outlog verify` to print.
func checkNotifications(ctx context.Context, q store.Querier) (string, error) {
	progress, err := readProgress(ctx, q, Notifications)
	if err != nil {
		return "", err
	}
	if !progress.hasRun {
		return "the consumer has not run here", nil
	}

	if err := firstViolation(ctx, q, notificationRules); err != nil {
		return "", err
	}

	// The rules cannot see a missing notification of a pruned event, so also compare the totals. An
	// order's version is the number of its events.
	var notifications, events int64
	err = q.QueryRowContext(ctx,
		`SELECT (SELECT count(*) FROM notifications), (SELECT coalesce(sum(version), 0) FROM orders)`).
		Scan(&notifications, &events)
	if err != nil {
		return "", err
	}

	canCompareTotals := progress.startPosition == 0 && progress.isCountExact
	if canCompareTotals && notifications != events-progress.unappliedEvents {
		return "", fmt.Errorf("%d notifications for %d events, of which %d are not applied",
			notifications, events, progress.unappliedEvents)
	}
	return fmt.Sprintf("%s, %s not applied", counted(notifications, "notification"), counted(progress.unappliedEvents, "event")), nil
}
