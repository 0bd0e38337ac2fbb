package dispatch

import (
	"context"
	"maps"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

const (
	// minStatsDelay applies after a failure, a recovery or a quiet time.
	minStatsDelay = 250 * time.Millisecond

	// While successes keep coming, the time between two flushes doubles up to maxRoutineStatsInterval.
	maxRoutineStatsInterval = 10 * time.Second

	// rareStatsInterval applies to changes that tell an operator nothing new.
	rareStatsInterval = 10 * time.Minute

	// With many targets, the details of successes are stored once in this many flushes of the group.
	flushesPerDetails = 12
)

// statsTimer decides when Stats are stored. They have two parts. The progress shares a page with that of
// other consumers, and health checks rely on it. The details, which are the responses and the counts per
// minute, fill pages of their own, and so may wait longer. Stats.mu guards the timer.
type statsTimer struct {
	// A time is zero if that part has not changed.
	progressDueAt time.Time
	detailsDueAt  time.Time
	rescheduled   chan struct{} // It signals that progressDueAt has become earlier.

	flushedAt       time.Time
	routineInterval time.Duration
}

func (t *statsTimer) hasChanges() bool { return !t.progressDueAt.IsZero() }

// flushBy brings the next flush forward, so that the progress and the details (responses and counts
// per minute) are each stored by the given time.
func (t *statsTimer) flushBy(progress, details time.Time) {
	t.detailsDueAt = earlier(t.detailsDueAt, details)
	if dueAt := earlier(t.progressDueAt, progress); !dueAt.Equal(t.progressDueAt) {
		t.progressDueAt = dueAt
		signal(t.rescheduled)
	}
}

func (t *statsTimer) flushWithin(delay time.Duration) {
	dueAt := time.Now().Add(delay)
	t.flushBy(dueAt, dueAt)
}

func (t *statsTimer) flushSoon() { t.flushWithin(minStatsDelay) }

// flushRoutinely schedules the flush of an ordinary success, at a time when the group flushes anyway.
func (t *statsTimer) flushRoutinely(group *Group) {
	groupInterval := group.flushInterval()

	// The progress is due one routineInterval after the last flush, rounded to the group's nearest
	// flush. The schedule only rounds up, so half a groupInterval is subtracted first.
	earliest := later(time.Now().Add(minStatsDelay), t.flushedAt.Add(t.routineInterval-groupInterval/2))
	progressDueAt := group.every(groupInterval).next(earliest)

	// The details (responses and counts per minute) are stored less often.
	detailsDueAt := group.every(flushesPerDetails * groupInterval).next(progressDueAt)
	t.flushBy(progressDueAt, detailsDueAt)
}

func (t *statsTimer) flushEventually(group *Group) {
	dueAt := group.every(rareStatsInterval).next(time.Now())
	t.flushBy(dueAt, dueAt)
}

// beginFlush updates the timer at the start of a flush. Every flush stores the progress. beginFlush
// reports whether the details (responses and counts per minute) are due too.
func (t *statsTimer) beginFlush(now time.Time) (includesDetails bool) {
	includesDetails = !t.detailsDueAt.After(now)
	if includesDetails {
		t.detailsDueAt = time.Time{}
	}
	t.progressDueAt = t.detailsDueAt // Details that stay behind need another flush.

	// The interval doubles under steady traffic, and starts over after a quiet time.
	wasQuiet := now.Sub(t.flushedAt) > 2*maxRoutineStatsInterval
	if wasQuiet {
		t.routineInterval = minStatsDelay
	}
	t.routineInterval = min(2*t.routineInterval, maxRoutineStatsInterval)
	t.flushedAt = now
	return includesDetails
}

// Run stores the statistics whenever they are due, until ctx ends.
func (s *Stats) Run(ctx context.Context) {
	for {
		var due <-chan time.Time
		s.mu.Lock()
		if s.timer.hasChanges() {
			due = time.After(time.Until(s.timer.progressDueAt))
		}
		s.mu.Unlock()

		select {
		case <-ctx.Done():
			return
		case <-s.timer.rescheduled:
		case <-due:
			_ = s.flush(ctx, s.group.Load().commit) // The consumer reports a failing database.
		}
	}
}

// Close stores the remaining statistics at the end of a run. A backoff does not outlast the run, so
// Close also clears the stored state of the breakers and the throttle.
func (s *Stats) Close(ctx context.Context) error {
	s.mu.Lock()
	needsFlush := s.timer.hasChanges() || s.flowStates != [handlerKinds]FlowState{}
	clear(s.flowStates[:])
	if needsFlush {
		s.timer.flushWithin(0)
	}
	s.mu.Unlock()

	if !needsFlush {
		return nil
	}
	return s.flush(ctx, func(ctx context.Context, work txWork) error { return work.commit(ctx, s.db) })
}

// requestFlush asks Run to store all statistics now. It returns a channel that is closed when that
// flush has succeeded or failed, or nil if there is nothing to store.
func (s *Stats) requestFlush() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()

	if !s.timer.hasChanges() {
		return nil
	}
	s.timer.flushWithin(0)
	return s.flushed.next()
}

// flush stores the statistics that are due. After an error, they are due again in a second.
func (s *Stats) flush(ctx context.Context, update func(context.Context, txWork) error) error {
	due, waiters := s.takeDue()
	defer waiters.fire()

	err := update(ctx, txWork{
		run:       func(tx *store.Tx) error { return s.queue.SaveStats(ctx, tx, due) },
		isRoutine: !due.Progress.Last.Failed && len(due.UncountedFailures) == 0 && len(due.FailedAgain) == 0,
	})
	if err != nil {
		s.putBack(due)
	}
	return err
}

// takeDue returns the statistics to store, and the goroutines that wait for them. The progress is
// always included. The details (responses and counts per minute) are included only when they are
// due, and are then removed from s.unstored.
func (s *Stats) takeDue() (due parked.Stats, waiters broadcast) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	due = parked.Stats{Progress: s.unstored.Progress}
	if includesDetails := s.timer.beginFlush(now); includesDetails {
		due = s.unstored
		s.unstored = parked.Stats{Progress: due.Progress}
	}

	flow := s.flowState()
	due.Progress.SendInterval = flow.SendInterval
	due.Progress.NextProbeAt = time.Time{}
	if !flow.NextProbeAt.IsZero() {
		// This converts the time from the process's clock to the store's.
		due.Progress.NextProbeAt = s.db.Now().Add(flow.NextProbeAt.Sub(now))
	}
	return due, s.flushed.take()
}

// putBack keeps the statistics of a failed flush, and schedules another in a second.
func (s *Stats) putBack(taken parked.Stats) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.unstored.Successes = appendBounded(taken.Successes, s.unstored.Successes...)
	s.unstored.UncountedFailures = appendBounded(taken.UncountedFailures, s.unstored.UncountedFailures...)
	s.unstored.Minutes = append(taken.Minutes, s.unstored.Minutes...)
	if taken.FailedAgain != nil {
		maps.Copy(taken.FailedAgain, s.unstored.FailedAgain) // The newer times win.
		s.unstored.FailedAgain = taken.FailedAgain
	}
	s.timer.flushWithin(time.Second)
}
