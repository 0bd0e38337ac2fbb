package health

import (
	"context"
	"fmt"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/engine/delivery"
	"outlog/internal/health/rules"
	"outlog/store"
)

// A schedule gives up a failed run when the next one is due. That is no recovery, so the run counts as failing or
// dead at its consumer until a later run succeeds. All failed runs in a row are then one incident.

func readScheduleFacts(ctx context.Context, q store.Querier, consumers []Consumer) error {
	inAJob, err := delivery.ConsumersInAJob(ctx, q)
	if err != nil {
		return err
	}
	for i := range consumers {
		consumers[i].isInAJob = slices.Contains(inAJob, consumers[i].Name)
	}

	failures, err := delivery.ScheduleFailures(ctx, q)
	if err != nil {
		return err
	}

	for _, failure := range failures {
		if i := slices.IndexFunc(consumers, func(c Consumer) bool { return c.Name == failure.Consumer }); i >= 0 {
			consumers[i].scheduleFailures = append(consumers[i].scheduleFailures, failure)
		}
	}
	return nil
}

// MarkRunWithheld reports that a schedule's run is overdue while a consumer of it is paused. That pause
// then causes a reminder, although no event waits.
func (r *Report) MarkRunWithheld(consumer string) {
	r.withholdingRuns = append(r.withholdingRuns, consumer)
}

type scheduleAtConsumer struct{ schedule, consumer string }

// MarkRunsOrdinary reports that a consumer handles the runs of a schedule like any other events, as a wildcard or
// a target does. The log does not show that.
func (r *Report) MarkRunsOrdinary(schedule, consumer string) {
	r.ordinaryRuns = append(r.ordinaryRuns, scheduleAtConsumer{schedule, consumer})
}

// withoutOrdinaryDiscards returns c without the discarded runs that are ordinary events, whose discard is final.
func (c *ConsumerFacts) withoutOrdinaryDiscards(gathered *Report) *ConsumerFacts {
	isFinal := func(f delivery.ScheduleFailure) bool {
		return f.State == delivery.RunDiscarded && slices.Contains(gathered.ordinaryRuns, scheduleAtConsumer{f.Schedule, c.Name})
	}
	if !slices.ContainsFunc(c.scheduleFailures, isFinal) {
		return c
	}

	without := *c
	without.scheduleFailures = slices.DeleteFunc(slices.Clone(c.scheduleFailures), isFinal)
	return &without
}

// isWorkingOnAJob reports whether a slow attempt may be that of a schedule's run. That is no stall, even
// after a failure.
func (c *ConsumerFacts) isWorkingOnAJob() bool {
	isWorking := c.Live.Engine.HandlingFor > 0 && !c.Live.Engine.Overdue
	return isWorking && (c.isInAJob || len(c.scheduleFailures) > 0)
}

// addScheduleFacts adds the runs that were given up to the input of the health rules. A run that an
// operator has discarded needs no further attention, but still keeps the incidents open.
func (c *ConsumerFacts) addScheduleFacts(facts *rules.Facts, now time.Time) {
	for _, failure := range c.scheduleFailures {
		facts.AwaitsRun = true
		switch failure.State {
		case delivery.RunDead:
			facts.Dead++
		case delivery.RunFailing:
			facts.Failing++
			facts.FailingFor = max(facts.FailingFor, now.Sub(failure.Since).Abs()) // The clock may have been set back.
		}
	}
}

// withScheduleFailures adds the runs that were given up to the reasons about a consumer's failed events.
func (c *ConsumerFacts) withScheduleFailures(reasons []Reason, now time.Time) []Reason {
	for _, failure := range c.scheduleFailures {
		kind := c.kindOf(failure)
		if kind == nil {
			continue
		}

		since := fmt.Sprintf("no run of schedule %s has succeeded since %s",
			human.Printable(failure.Schedule), formatTime(failure.Since, now))
		if i := slices.IndexFunc(reasons, kind.Is); i >= 0 {
			reasons[i].Detail += "; " + since
			continue
		}
		reasons = append(reasons, kind.ReasonSince(ConsumerComponent(c.Name), failure.Since,
			since+": "+human.Printable(failure.Error),
			"fix the cause; the next run then ends this, and `outlog run-now "+failure.Schedule+"` starts one"))
	}
	return reasons
}

// kindOf returns the kind that a parked event in the same state would have, or nil if it needs no reason.
func (c *ConsumerFacts) kindOf(failure delivery.ScheduleFailure) *Kind {
	switch {
	case failure.State == delivery.RunDead:
		return EventsDead
	case failure.State == delivery.RunDiscarded, failure.State == delivery.RunExpired, c.Paused:
		return nil
	case c.Live == nil:
		return FailingNotRunning
	}
	return EventsFail
}
