package console

import (
	"context"
	"errors"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/store"
)

// This file has the actions that can reach a running job.

// cancelWait is how long the console waits for a cancelled attempt to end. It covers a command's grace period.
const cancelWait = 5 * time.Second

func (a *action) previewCancel(context.Context, *store.Engine) error {
	a.Question = "Give up this event?"
	a.Effect = a.Consumer + " makes no further attempt, and the later events of its aggregate continue. " +
		"A running job is told to stop. If it succeeds all the same, the event is delivered."
	return nil
}

// cancel gives up one job, whatever its state.
func (a action) cancel(ctx context.Context, db *store.Engine) (flashMessage, error) {
	wait, stopWaiting := context.WithTimeout(ctx, cancelWait)
	defer stopWaiting()

	result, err := admin.Cancel(ctx, wait, db, a.Consumer, a.EventID, a.Reason)
	switch {
	case errors.As(err, new(*admin.CannotCancelError)):
		return warningMessage("Nothing was given up: " + err.Error() + "."), nil
	case err != nil:
		return flashMessage{}, err
	case result.State == admin.CancelDelivered:
		return warningMessage("Too late: the event is delivered."), nil
	case result.State == admin.CancelUndecided:
		return warningMessage("Its attempt has not ended yet. The event is given up unless that succeeds."), nil
	}
	return successMessage("Gave up 1 event."), nil
}

func (a *action) previewRevocation(_ context.Context, db *store.Engine) error {
	a.Question = "End this worker's lease?"
	a.Effect = "Do this only if the worker has died. The next worker gets the event, so the job may run twice at the same time."
	a.Since = a.leaseStart(db)

	if renewedAt := leaseRenewedAt(a.node, a.Consumer, a.EventID); !renewedAt.IsZero() {
		a.Effect = "The worker last renewed its lease " + human.Duration(max(db.Now().Sub(renewedAt), 0)) + " ago. " + a.Effect
	}
	return nil
}

// leaseStart tells the event's current lease from earlier ones.
func (a action) leaseStart(db *store.Engine) string {
	return admin.LeasedSince(db, a.Consumer, a.EventID).UTC().Format(time.RFC3339Nano)
}

// revokeLease takes an event away from its worker.
func (a action) revokeLease(ctx context.Context, db *store.Engine) (flashMessage, error) {
	if !admin.IsLeasedAt(db, a.Consumer, a.EventID) {
		return warningMessage("No worker holds the event any more, so nothing changed."), nil
	}
	if a.Since != a.leaseStart(db) {
		return warningMessage("Another worker has got the event meanwhile, so nothing changed."), nil
	}

	selector := admin.Selector{Consumer: a.Consumer, EventID: a.EventID, States: admin.Retrying}
	if _, err := admin.Retry(ctx, db, selector, a.Reason); err != nil {
		return flashMessage{}, err
	}
	return successMessage("Ended the lease. The next worker gets the event."), nil
}
