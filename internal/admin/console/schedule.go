package console

import (
	"context"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/web"
	"outlog/internal/engine/delivery"
	"outlog/internal/scheduled"
	"outlog/store"
)

// scheduleCard is a schedule, as the overview shows it.
type scheduleCard struct {
	delivery.Schedule
	Target *consumerCard // nil unless it has a target of its own
}

// scheduleCards returns a card for each schedule, with that of its own target.
func scheduleCards(schedules []delivery.Schedule, targets []consumerCard) (cards []scheduleCard) {
	for _, s := range schedules {
		card := scheduleCard{Schedule: s}
		index := slices.IndexFunc(targets, func(target consumerCard) bool { return target.Name == s.Name })
		if s.HasOwnTarget && index >= 0 {
			card.Target = new(targets[index])
		}
		cards = append(cards, card)
	}
	return cards
}

// ResultClass returns the CSS class of the last run's result.
func (c scheduleCard) ResultClass() string {
	return map[delivery.State]string{delivery.Dead: classBad, delivery.Failing: classWarn}[c.Result.State]
}

// Took returns the duration of the last run, or "".
func (c scheduleCard) Took() string {
	if c.Result.Duration == 0 {
		return ""
	}
	return human.Duration(c.Result.Duration)
}

// NextRunState says why the next run has no time, or returns "".
func (c scheduleCard) NextRunState(now time.Time) string {
	switch {
	case c.Target != nil && c.Target.Paused:
		return "when resumed"
	case c.IsRequested:
		return "requested"
	case c.Next.Before(now):
		return "due, waiting"
	}
	return ""
}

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
