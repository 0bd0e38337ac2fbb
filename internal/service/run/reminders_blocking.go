package run

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/health"
	"outlog/node"
	"outlog/store"
)

// maxWaitBehindReminder is how long an undelayed event may have to wait for a reminder before health warns.
const maxWaitBehindReminder = 24 * time.Hour

// heldUpReporter returns the health.Reporter for undelayed events that wait behind a distant reminder. It
// keeps each result for a while, because the search reads all blocked events.
func (r *Runner) heldUpReporter() health.Reporter {
	var (
		mu        sync.Mutex
		reasons   []node.Reason
		expiresAt time.Time
	)
	return func(ctx context.Context, report *health.Report) error {
		mu.Lock()
		defer mu.Unlock()

		if start := time.Now(); !start.Before(expiresAt) {
			found, err := r.findHeldUpEvents(ctx)
			if err != nil {
				return err
			}
			reasons = found
			expiresAt = start.Add(recountFactor * time.Since(start))
		}
		report.Add(slices.Clone(reasons)...)
		return nil
	}
}

func (r *Runner) findHeldUpEvents(ctx context.Context) (reasons []node.Reason, err error) {
	// k is a blocked event of target ?1, and d is the reminder that blocks it until after ?2. An event that a
	// receiver has postponed has a cause.
	query := `
		SELECT d.event_id FROM outlog_parked k INDEXED BY outlog_parked_due
		CROSS JOIN outbox o ON o.position = k.position
		CROSS JOIN outlog_parked d INDEXED BY outlog_parked_aggregate ON ` + parked.Blocks("d", "k") + `
		WHERE k.consumer = ?1 AND k.state = 'blocked' AND NOT ` + parked.HasNotBefore + `
			AND d.state = 'delayed' AND d.cause = '' AND d.next_attempt_at > ?2
			AND NOT EXISTS (SELECT 1 FROM outlog_superseded WHERE position = d.position)
		LIMIT 1`

	dueAfter := r.node.Store().Now().Add(maxWaitBehindReminder).UnixMicro()
	for _, target := range r.currentConfig().Targets {
		var reminderID string
		found, err := store.Found(r.reader.QueryRowContext(ctx, query, target.Name, dueAfter), &reminderID)
		if err != nil {
			return nil, err
		}
		if found {
			reasons = append(reasons, heldUpReason(target.Name, reminderID))
		}
	}
	return reasons, nil
}

func heldUpReason(target, reminderID string) node.Reason {
	detail := human.Printable(target) + " has events that will wait for more than a day behind a reminder of their aggregate"
	advice := fmt.Sprintf("`outlog retry %[1]s` sends one such reminder now, and `outlog discard %[1]s --reason TEXT` cancels it; "+
		"give reminders an aggregate of their own", reminderID)
	return health.HeldUpByReminder.Reason(health.ConsumerComponent(target), detail, advice)
}
