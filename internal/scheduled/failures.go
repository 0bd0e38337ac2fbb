package scheduled

import (
	"context"
	"slices"

	"outlog/internal/base/retry"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// A failed run is given up before its consumer's health could report it. So outlog_schedule_failures
// remembers it until a run succeeds at that consumer, and health counts that row like the run itself.

// replacedRun is a failed run that a consumer has given up.
type replacedRun struct {
	consumer string
	delivery.FailedRun
}

// replaceFailedRuns discards the failed runs, in the transaction of their successor. It returns those that
// are the first to be replaced since a success.
func (s *source) replaceFailedRuns(ctx context.Context, tx *store.Tx, runners []runner) (first []replacedRun, err error) {
	var names []string
	for _, r := range runners {
		if !r.hasRouteForType() {
			continue
		}
		names = append(names, r.Name)

		if len(r.failedRuns) > 0 {
			isFirst, err := s.replaceAt(ctx, tx, r)
			if err != nil {
				return nil, err
			}
			if isFirst {
				first = append(first, replacedRun{r.Name, r.failedRuns[0]})
			}
		} else if r.HasDiscardedLast {
			if err := s.rememberDiscard(ctx, tx, r.Name); err != nil {
				return nil, err
			}
		}
	}

	// A consumer that has lost its route will never have the success that ends its failures.
	const forgetOthers = `DELETE FROM outlog_schedule_failures WHERE schedule = ? AND consumer NOT IN (SELECT value FROM json_each(?))`
	_, err = tx.ExecContext(ctx, forgetOthers, s.opts.Name, jsonArray(names))
	return first, err
}

// replaceAt discards the failed runs of one consumer.
func (s *source) replaceAt(ctx context.Context, tx *store.Tx, r runner) (isFirst bool, err error) {
	earlierState, err := s.failureState(ctx, tx, r.Name)
	if err != nil {
		return false, err
	}

	queue, err := parked.LoadQueue(ctx, tx, r.Name)
	if err != nil {
		return false, err
	}
	entry := parked.AutomaticEntry("the next run of the schedule has replaced it")
	if _, err := queue.Discard(ctx, tx, delivery.IsReplaceableSQL, entry, eventIDs(r.failedRuns)...); err != nil {
		return false, err
	}

	isFirst = earlierState != delivery.RunFailing && earlierState != delivery.RunDead
	return isFirst, s.saveFailure(ctx, tx, r.Name, r.failedRuns[len(r.failedRuns)-1])
}

// rememberDiscard stores that an operator has discarded the last run, unless the job has succeeded since.
func (s *source) rememberDiscard(ctx context.Context, tx *store.Tx, consumer string) error {
	isAwaited, err := s.awaitsSuccess(ctx, tx, consumer)
	if err != nil {
		return err
	}
	if !isAwaited {
		return nil
	}
	return s.saveFailure(ctx, tx, consumer, delivery.FailedRun{State: delivery.RunDiscarded, Since: tx.Now()})
}

// saveFailure stores a consumer's latest failure, and keeps the time of the first.
func (s *source) saveFailure(ctx context.Context, tx *store.Tx, consumer string, run delivery.FailedRun) error {
	const upsert = `
		INSERT INTO outlog_schedule_failures (schedule, consumer, state, since, error) VALUES (?, ?, ?, ?, ?)
		ON CONFLICT DO UPDATE SET state = excluded.state, error = excluded.error`

	_, err := tx.ExecContext(ctx, upsert, s.opts.Name, consumer, string(run.State), run.Since.UnixMicro(), retry.FirstLine(run.Error))
	return err
}

// failureState returns "" unless a run was given up at the consumer since its last success.
func (s *source) failureState(ctx context.Context, q store.Querier, consumer string) (state delivery.RunState, err error) {
	const query = `SELECT state FROM outlog_schedule_failures WHERE schedule = ? AND consumer = ?`

	_, err = store.Found(q.QueryRowContext(ctx, query, s.opts.Name, consumer), &state)
	return state, err
}

// awaitsSuccess reports whether a run was given up at the consumer, and its job has not succeeded since. Unlike
// failureState, it includes an operator's discard of the last run.
func (s *source) awaitsSuccess(ctx context.Context, q store.Querier, consumer string) (bool, error) {
	failures, err := delivery.ScheduleFailures(ctx, q)
	isOwn := func(f delivery.ScheduleFailure) bool { return f.Schedule == s.opts.Name && f.Consumer == consumer }
	return slices.ContainsFunc(failures, isOwn), err
}

// endFailures records that the job has succeeded, for a run or another event of its aggregate. tx is that of an
// Apply handler or of an ending, and otherwise nil.
func (s *source) endFailures(ctx context.Context, tx *store.Tx, consumer string) error {
	isAwaited, err := s.awaitsSuccess(ctx, s.host.querierFor(tx), consumer)
	if err != nil {
		return err
	}
	if !isAwaited {
		return nil
	}

	record := func(tx *store.Tx) error {
		return delivery.EndScheduleFailure(ctx, tx, s.opts.Name, consumer)
	}
	if tx != nil {
		return record(tx)
	}
	return s.host.DB.Update(ctx, record)
}

func (s *source) logReplacements(runs []replacedRun) {
	for _, run := range runs {
		s.host.Logger.Warn("a failed run was given up, because the next one is due; this is logged again only after a success",
			"schedule", s.opts.Name, "consumer", run.consumer, "event", run.EventID, "error", retry.FirstLine(run.Error))
	}
}
