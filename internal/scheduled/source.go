package scheduled

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"outlog/outbox"
	"outlog/schedule"
	"outlog/store"
)

const (
	// firstValidYear is the year in which testing/synctest begins. An earlier clock has not been set.
	firstValidYear = 2000

	// budgetExemptionInterval is how often a run passes an exhausted disk budget, because it may be the job
	// that frees space.
	budgetExemptionInterval = time.Hour
)

var errClockNotSet = errors.New("the clock is not set")

// source appends the runs of one schedule. Only the holder of the Set's lock calls step.
type source struct {
	host  *Host
	opts  schedule.Options
	next  times
	event outbox.Event // Each run has its type and its aggregate.

	activeSince time.Time // since when this process has had the schedule

	result atomic.Pointer[stepResult]
}

// stepResult is what the last step has left.
type stepResult struct {
	state
	// err says why the state is not up to date. The next step then tries again.
	err error
}

// errNotStarted is the result before the first step.
var errNotStarted = errors.New("the node has not started")

func newSource(host *Host, opts schedule.Options, stored state) (*source, error) {
	next, err := parseTimes(opts.Cron, zoneOf(opts))
	if err != nil {
		return nil, err
	}

	s := &source{host: host, opts: opts, next: next, event: newRun(opts, time.Time{}), activeSince: host.DB.Now()}
	stored.nextAt = time.Time{} // It may be that of another Cron.
	s.result.Store(&stepResult{stored, errNotStarted})
	return s, nil
}

func (s *source) status() schedule.Status {
	inZone := func(t time.Time) time.Time {
		if t.IsZero() {
			return time.Time{}
		}
		return t.In(zoneOf(s.opts))
	}

	last := s.result.Load()
	return schedule.Status{Name: s.opts.Name, Last: inZone(last.lastAt), Next: inZone(last.nextAt)}
}

// isWaiting reports whether a run or a write is overdue.
func (s *source) isWaiting() bool { return s.result.Load().err != nil }

// fail records that a step could not begin.
func (s *source) fail(err error) { s.result.Store(&stepResult{s.result.Load().state, err}) }

// step appends the run that is due, if any. Between two runs it only checks for a request.
func (s *source) step(ctx context.Context) {
	now := s.host.DB.Now()
	if s.isIdle(ctx, now) {
		return
	}
	if now.Year() < firstValidYear || s.next(now).IsZero() {
		s.fail(errClockNotSet)
		return
	}

	// A write that has failed may be stored anyway, so the state in memory does not count.
	stored, err := readState(ctx, s.host.DB.Reader(), s.opts.Name)
	if err != nil {
		s.fail(err)
		return
	}

	updated, err := s.advance(ctx, stored, now)
	if err != nil {
		s.result.Store(&stepResult{stored, err})
		return
	}
	s.result.Store(&stepResult{state: updated})
}

// isIdle reports whether nothing has become due since the last step.
func (s *source) isIdle(ctx context.Context, now time.Time) bool {
	if s.isWaiting() || !s.result.Load().nextAt.Equal(s.next(now)) {
		return false
	}

	isRequested, _ := hasRequest(ctx, s.host.DB.Reader(), s.opts.Name) // After an error, the next step checks again.
	return !isRequested
}

// advance brings the stored state up to now, and returns it.
func (s *source) advance(ctx context.Context, stored state, now time.Time) (state, error) {
	updated := stored
	updated.cron = s.opts.Cron
	updated.zone = zoneName(zoneOf(s.opts))
	updated.isConfigured = true
	updated.nextAt = s.next(now)

	if !stored.requestedAt.IsZero() {
		if err := s.markConfigured(ctx, stored); err != nil {
			return stored, err
		}
		return s.appendRun(ctx, updated, s.timeOfRequest(stored, now))
	}

	isUnchanged := stored.hasDefinition(s.opts)
	if isUnchanged && stored.isConfigured && stored.nextAt.Equal(updated.nextAt) {
		return stored, nil
	}

	due, hasPassed := s.next.latest(stored.nextAt, now)
	switch {
	case !isUnchanged || !hasPassed:
		updated.repeats = 0
	case slices.Contains(stored.recentTimes, due.Unix()):
		updated.repeats++
	default:
		if err := s.markConfigured(ctx, stored); err != nil {
			return stored, err
		}
		return s.appendRun(ctx, updated, due)
	}
	return updated, s.save(ctx, updated)
}

// markConfigured shows a schedule that has returned, even if its run then has to wait.
func (s *source) markConfigured(ctx context.Context, stored state) error {
	if stored.isConfigured {
		return nil
	}
	stored.isConfigured = true
	return s.save(ctx, stored)
}

func (s *source) save(ctx context.Context, updated state) error {
	return s.host.DB.Update(ctx, func(tx *store.Tx) error { return updated.save(ctx, tx, s.opts.Name) })
}

// appendRun stores a run together with the state, and gives up the failed runs that it replaces.
func (s *source) appendRun(ctx context.Context, updated state, due time.Time) (state, error) {
	// The first check spares the writer while the run waits. The second, in the transaction, counts.
	consumers := s.host.Consumers(s.event)
	runners, err := s.checkAnyReady(ctx, s.host.DB.Reader(), consumers, updated)
	if err != nil {
		return updated, err
	}
	if due.Sub(updated.lastAt).Abs() < budgetExemptionInterval {
		if err := s.host.Admit(ctx); err != nil {
			return updated, err
		}
	}

	var firstReplaced []replacedRun
	before := updated
	err = s.updateWithReactions(ctx, runners, func(tx *store.Tx, reactions *reactions) error {
		updated = before
		runners, err := s.checkAnyReady(ctx, tx, consumers, updated)
		if err != nil {
			return err
		}
		appended, err := s.appendUnlessStored(ctx, tx, due)
		for err == nil && appended.Repeat && !updated.requestedAt.IsZero() {
			due = nextTimeByHand(due)
			appended, err = s.appendUnlessStored(ctx, tx, due)
		}
		if err != nil {
			return err
		}

		if appended.Repeat {
			updated.repeats++
			return updated.save(ctx, tx, s.opts.Name)
		}
		if err := reactions.call(ctx, tx, runners); err != nil {
			return err
		}
		if firstReplaced, err = s.replaceFailedRuns(ctx, tx, runners); err != nil {
			return err
		}
		updated.recordRun(due, appended, s.host.Owner)
		return updated.saveAfterRun(ctx, tx, s.opts.Name)
	})
	if err != nil {
		return updated, err
	}

	s.logReplacements(firstReplaced)
	return updated, nil
}

func (s *source) appendUnlessStored(ctx context.Context, tx *store.Tx, at time.Time) (outbox.Appended, error) {
	run := newRun(s.opts, at)
	run.ID = runID(s.host.Log.ID(), s.host.Owner, s.opts.Name, at)
	return s.host.Log.AppendRun(ctx, tx, run)
}
