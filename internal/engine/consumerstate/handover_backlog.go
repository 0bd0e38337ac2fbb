package consumerstate

import (
	"context"
	"database/sql"
	"slices"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// LeftBacklog counts the events that a target had not sent when one change replaced it, and that its successors
// do not get. A handover passes on only reminders, and the events behind them.
type LeftBacklog struct {
	Unsent     int64 // waiting or failing, without reminders
	Dead       int64
	Successors []string
}

// PreviewLeftBacklogs returns what each target that a deployment replaces would leave behind.
func PreviewLeftBacklogs(ctx context.Context, q store.Querier, d Deployment) (map[string]LeftBacklog, error) {
	all, err := PlanHandovers(ctx, q, d)
	if err != nil {
		return nil, err
	}

	backlogs := map[string]LeftBacklog{}
	for target := range all.types {
		backlog, err := all.countBacklog(ctx, q, target, false /* isDone */)
		if err != nil {
			return nil, err
		}
		if backlog.Unsent+backlog.Dead > 0 {
			backlogs[target] = backlog
		}
	}
	return backlogs, nil
}

// countBacklog counts what a target leaves behind in its finished or its unfinished handovers.
func (all Handovers) countBacklog(ctx context.Context, q store.Querier, target string, isDone bool) (left LeftBacklog, err error) {
	const mayBeUnfinished = `(o.position > (SELECT position FROM outlog_consumers WHERE name = ?3)
		OR EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?3 AND event_id = o.event_id)) AND NOT ` + parked.IsSuperseded

	handovers := all.from(target, func(h handover) bool { return h.lost == lostInSameChange && h.isDone == isDone })
	if !all.HasLeft(target) || len(handovers) == 0 {
		return left, nil
	}
	var after sql.Null[int64]
	if err := q.QueryRowContext(ctx, selectFirstUnfinished, target).Scan(&after); err != nil {
		return left, err
	}

	events := eventRange{after: after.V, condition: mayBeUnfinished, args: []any{target}}
	for _, h := range handovers {
		left.Successors = addSorted(left.Successors, h.to)
		events.through = max(events.through, h.head)
	}
	precedesChange := func(event reminder) bool {
		return slices.ContainsFunc(handovers, func(h handover) bool { return event.position <= h.head && h.hasType(event.eventType) })
	}

	// The events behind a reminder pass on with it. Their states cannot tell, because the inbox is trimmed.
	reminderTakers := map[outbox.Aggregate][]string{}
	reader := stateReader{targets: append([]string{target}, left.Successors...)}
	err = reader.scan(ctx, q, events, precedesChange, func(event reminder, states statesByTarget) {
		if states[target] == stateDead {
			left.Dead++
		}
		if states[target] != stateUnsent {
			return
		}

		isPassedOn := false
		for _, h := range handovers {
			if event.dueAt != 0 && h.includes(event) {
				reminderTakers[event.aggregate] = addSorted(reminderTakers[event.aggregate], h.to)
			}
			followsReminder := h.includes(event) && slices.Contains(reminderTakers[event.aggregate], h.to)
			isPassedOn = isPassedOn || followsReminder || states[h.to] != ""
		}
		if event.dueAt == 0 && !isPassedOn {
			left.Unsent++
		}
	})
	return left, err
}
