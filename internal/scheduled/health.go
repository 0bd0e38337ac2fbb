package scheduled

import (
	"context"
	"errors"
	"slices"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/engine/delivery"
	"outlog/internal/health"
)

// ReportHealth reports the schedules that cannot append, that nothing routes, or whose runs are postponed or expire.
// Failing runs are part of their consumer's health, so that they and their dead letters are one incident.
func (s *Set) ReportHealth(ctx context.Context, report *health.Report) error {
	for _, src := range s.sources() {
		if err := src.reportHealth(ctx, report); err != nil {
			return err
		}
	}
	return s.reportExpiries(ctx, report)
}

func (s *source) reportHealth(ctx context.Context, report *health.Report) error {
	stage := health.Stage(health.ScheduleStage, s.opts.Name)
	last := s.result.Load()

	switch {
	case errors.Is(last.err, errNotStarted):
		report.MarkUnchecked(stage)
		return nil
	case last.err != nil && !errors.Is(last.err, errBusy):
		report.Add(health.ScheduleBlocked.Reason(stage, "it cannot run: "+human.Printable(retry.FirstLine(last.err.Error())),
			"remove the cause; the schedule then continues by itself"))
	case last.repeats > 1: // A single repeat follows any small correction of the clock.
		report.Add(health.ScheduleBlocked.Reason(stage, "the clock was set back, and the schedule's times have run before",
			"check the clock; the schedule continues at the first time that has not run"))
	}

	consumers, err := s.routingConsumers(ctx)
	if err != nil {
		return err
	}
	for _, c := range consumers {
		if c.IsPaused && errors.Is(last.err, errBusy) {
			report.MarkRunWithheld(c.Name)
		}
		if !c.hasRouteForType() {
			report.MarkRunsOrdinary(s.opts.Name, c.Name)
		}

		postponed, err := s.postponedReasons(ctx, stage, c, last)
		if err != nil {
			return err
		}
		report.Add(postponed...)
	}

	// A consumer that takes every type, such as an audit trail, is not the job.
	if !slices.ContainsFunc(consumers, func(c runner) bool { return c.NamesType || c.HasRouteForType }) {
		report.Add(s.unroutedReason(stage, consumers))
	}
	return nil
}

// unroutedReason says that no consumer does the job. catchAlls are those that take its runs anyway.
func (s *source) unroutedReason(stage string, catchAlls []runner) health.Reason {
	eventType := human.Printable(s.event.Type)
	detail := "no consumer has a route for " + eventType
	advice := "add a route for its event, or remove the schedule"
	if len(catchAlls) > 0 {
		name := human.Printable(catchAlls[0].Name)
		detail += ", and " + name + " gets it only because it takes all types"
		advice += "; if " + name + " does the job, name " + eventType + " in its types"
	}

	if s.host.HasOutsideReaders {
		return health.ScheduleUnroutedHere.Reason(stage, detail, "unless another node does the job, "+advice)
	}
	return health.ScheduleUnrouted.Reason(stage, detail, advice)
}

// routingConsumers returns the consumers and targets of the program that take the runs, even through a wildcard.
func (s *source) routingConsumers(ctx context.Context) (runners []runner, err error) {
	const noLastRun = ""
	stored, err := delivery.RunConsumers(ctx, s.host.DB.Reader(), s.event, noLastRun)
	if err != nil {
		return nil, err
	}

	consumers := s.host.Consumers(s.event)
	for _, c := range stored {
		if inProgram, isInProgram := consumers[c.Name]; isInProgram {
			runners = append(runners, runner{RunConsumer: c, Consumer: inProgram})
		}
	}
	return runners, nil
}
