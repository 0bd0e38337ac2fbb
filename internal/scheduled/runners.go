package scheduled

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/store"
)

// errBusy is a wait that is either normal, or reported by the consumer's own health.
var errBusy = errors.New("the previous run has not ended")

// runner is a stored consumer that takes the runs of a schedule.
type runner struct {
	delivery.RunConsumer
	Consumer // zero if the program does not have it

	// failedRuns are those that the next run replaces.
	failedRuns []delivery.FailedRun
}

// hasRouteForType reports whether the consumer has an Apply or Do route for the schedule's type. Wildcards
// and targets handle runs like any other events. The stored routes tell for a consumer that the
// program adds only after its start.
func (r *runner) hasRouteForType() bool { return r.IsStoredWithDefinition || r.HasRouteForType }

// mayLackReaction reports whether a failing run must stay, because it may have an OnDead that only a consumer which the
// program does not run just now could call.
func (r *runner) mayLackReaction(run delivery.FailedRun) bool {
	return run.State == delivery.RunFailing && r.HasEndings && !r.HasRouteForType
}

// checkAnyReady returns the consumers of the schedule if one of them can begin another run, or if the program
// has none. Otherwise the error says why the run waits.
func (s *source) checkAnyReady(ctx context.Context, q store.Querier, consumers map[string]Consumer, st state) ([]runner, error) {
	runners, err := s.readRunners(ctx, q, consumers, st)
	if err != nil {
		return nil, err
	}

	// A target of outlog.yaml that has yet to store its name or its types would miss the run.
	var wait error
	if s.event.AggregateType == consumerstate.RunAggregateType && len(consumers) > 0 {
		wait = errBusy
	}
	for _, r := range runners {
		if _, isInProgram := consumers[r.Name]; !isInProgram {
			continue // A consumer that only an earlier release had must not hold the schedule.
		}

		reason, err := s.whyNotReady(ctx, q, r, st.lastPosition)
		if err != nil {
			return nil, err
		}
		if reason == nil {
			return runners, nil
		}
		if wait == nil || errors.Is(wait, errBusy) {
			wait = reason
		}
	}
	return runners, wait
}

func (s *source) readRunners(ctx context.Context, q store.Querier, consumers map[string]Consumer, st state) ([]runner, error) {
	stored, err := delivery.RunConsumers(ctx, q, s.event, st.lastEventID)
	if err != nil {
		return nil, err
	}

	runners := make([]runner, len(stored))
	for i, c := range stored {
		runners[i] = runner{RunConsumer: c, Consumer: consumers[c.Name]}
		if !runners[i].hasRouteForType() {
			continue
		}

		failed, err := delivery.FailedRuns(ctx, q, c.Name, s.event)
		if err != nil {
			return nil, err
		}
		runners[i].failedRuns = slices.DeleteFunc(failed, func(f delivery.FailedRun) bool {
			return !s.isRun(f.EventID) || runners[i].mayLackReaction(f)
		})
	}
	return runners, nil
}

// whyNotReady returns a nil reason if a consumer can begin the run after the one at lastPosition.
func (s *source) whyNotReady(ctx context.Context, q store.Querier, r runner, lastPosition int64) (reason, err error) {
	switch {
	case r.IsPaused:
		return errBusy, nil
	case !r.IsActive:
		return fmt.Errorf("consumer %s is stopped", r.Name), nil
	}

	blocker, err := delivery.RunBlocker(ctx, q, r.Name, s.event, lastPosition, eventIDs(r.failedRuns))
	if err != nil {
		return nil, err
	}

	// A consumer that has failed the last run may not have moved its cursor past it.
	hasFailedLast := slices.ContainsFunc(r.failedRuns, func(f delivery.FailedRun) bool { return f.Position == lastPosition })
	hasReadLast := r.Position >= lastPosition || hasFailedLast

	switch {
	case blocker.IsDead:
		return fmt.Errorf("at consumer %s, it waits for the dead event %s", r.Name, blocker.EventID), nil
	case blocker.EventID != "", !hasReadLast:
		return errBusy, nil
	}
	return nil, nil
}

func eventIDs(runs []delivery.FailedRun) (ids []string) {
	for _, run := range runs {
		ids = append(ids, run.EventID)
	}
	return ids
}
