package console

import (
	"context"
	"slices"

	"outlog/internal/base/web"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/source/scheduled"
	"outlog/store"
)

// checkSchedule accepts a schedule.
func (a action) checkSchedule(ctx context.Context, db *store.Engine) error {
	schedules, err := delivery.Schedules(ctx, db.Reader())
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(schedules, func(s delivery.Schedule) bool { return s.Name == a.Consumer }) {
		return web.BadRequest("consumer", "is not a schedule")
	}
	return nil
}

// previewRun fills in the confirmation page for running a schedule now.
func (a *action) previewRun(context.Context, *store.Engine) error {
	a.Question = "Run " + a.Consumer + " now?"
	a.Effect = "The run replaces a failed one, and waits for one that has not ended. The schedule's next time does not change."
	return nil
}

// runNow requests a run of a schedule.
func (a action) runNow(ctx context.Context, db *store.Engine) (flashMessage, error) {
	const text = "%s is due. It runs within five seconds, unless its %s is paused, or its previous run has not ended."
	return successMessage(text, a.Consumer, a.kind), scheduled.RequestRun(ctx, db, a.Consumer, a.Reason)
}
