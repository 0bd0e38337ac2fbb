package run

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/node"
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
	dueAfter := r.node.Store().Now().Add(maxWaitBehindReminder)
	for _, target := range r.currentConfig().Targets {
		reminderID, found, err := delivery.FindBlockingReminder(ctx, r.reader, target.Name, dueAfter)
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
