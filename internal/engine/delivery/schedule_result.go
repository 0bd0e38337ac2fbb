package delivery

import (
	"context"
	"slices"
	"time"

	"outlog/consumer"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// RunResult is what has become of a schedule's last run.
type RunResult struct {
	Status                 // zero if it is not known
	Duration time.Duration // of its last attempt; zero if it is not known
}

// Label returns the result in a word or two, or "" if it is not known.
func (r RunResult) Label() string {
	if r.State == Delivered {
		return "succeeded"
	}
	return r.Status.Label()
}

// resultOrder decides which result counts if several consumers take a run. The last wins.
var resultOrder = []State{Skipped, Delivered, GivenUp, Waiting, Failing, Dead}

// ReadResult sets s.Result. isRunning says whether a process owns the log.
func (s *Schedule) ReadResult(ctx context.Context, q store.Querier, now time.Time, isRunning bool) error {
	var eventType string
	isInLog, err := store.Found(q.QueryRowContext(ctx, `SELECT type FROM outbox WHERE event_id = ?`, s.lastEventID), &eventType)
	if err != nil {
		return err
	}
	if !isInLog {
		return s.readPrunedResult(ctx, q)
	}

	outcomes, err := consumer.Outcomes(ctx, q, s.lastEventID, s.lastPosition, eventType)
	if err != nil {
		return err
	}
	for _, outcome := range outcomes {
		if stateByOutcome[outcome.State] == NotSubscribed {
			continue
		}

		facts, err := ReadFacts(ctx, q, outcome.Name, s.lastEventID, outcome.State)
		if err != nil {
			return err
		}
		facts.Stopped = !isRunning
		status := facts.StatusAt(now)
		if slices.Index(resultOrder, status.State) <= slices.Index(resultOrder, s.Result.State) {
			continue
		}

		s.Result.Status = status
		if s.Result.Duration, err = lastDuration(ctx, q, outcome.Name, s.lastEventID); err != nil {
			return err
		}
	}
	return nil
}

// readPrunedResult takes the result from the statistics of the schedule's own target, which outlast retention.
func (s *Schedule) readPrunedResult(ctx context.Context, q store.Querier) error {
	if !s.HasOwnTarget || s.Last == nil {
		return nil
	}

	progress, err := parked.ReadProgress(ctx, q, s.Name)
	if err != nil {
		return err
	}
	if progress.SucceededAt.After(*s.Last) {
		s.Result = RunResult{Status{State: Delivered}, progress.Last.Duration}
	}
	return nil
}

// lastDuration returns how long the last call for an event took at a consumer, or zero.
func lastDuration(ctx context.Context, q store.Querier, name, eventID string) (time.Duration, error) {
	const query = `
		SELECT duration_us FROM (
			SELECT at, duration_us FROM outlog_responses WHERE consumer = ?1 AND event_id = ?2
			UNION ALL
			SELECT at, duration_us FROM outlog_attempts WHERE consumer = ?1 AND event_id = ?2 AND outcome = 'failed')
		ORDER BY at DESC
		LIMIT 1`

	var micros int64
	_, err := store.Found(q.QueryRowContext(ctx, query, name, eventID), &micros)
	return time.Duration(micros) * time.Microsecond, err
}
