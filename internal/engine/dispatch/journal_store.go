package dispatch

import (
	"context"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// When a journal is stored. Its progress shares a page with that of other consumers, and health relies on
// it. Its details (responses and minutes) have pages of their own, so they wait longer if there are many targets.
const (
	journalSoon   = 250 * time.Millisecond // after a failure, a recovery or a quiet time
	journalSteady = 10 * time.Second       // while successes keep coming, the time between two writes doubles up to this
	journalRarely = 10 * time.Minute       // while nothing changes
	detailBeats   = 12                     // the details of successes are stored once in so many beats
)

// schedule says when a journal is stored next. A time is zero if there is nothing of that kind to store.
type schedule struct {
	progressBy, detailsBy time.Time

	storedAt time.Time
	gap      time.Duration // between storedAt and the next write of a success
	flushed  broadcast
}

// sooner returns the earlier of two times, of which a may be unset.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}

// storeBy has the journal stored by these times at the latest. The caller holds j.mu, as for the functions below.
func (s *Stats) storeBy(progress, details time.Time) {
	s.detailsBy = sooner(s.detailsBy, details)
	if by := sooner(s.progressBy, progress); !by.Equal(s.progressBy) {
		s.progressBy = by
		signal(s.rescheduled)
	}
}

func (s *Stats) storeNews() {
	by := time.Now().Add(journalSoon)
	s.storeBy(by, by)
}

func (s *Stats) storeSuccess() {
	g := s.group.Load()
	period := g.flushInterval()
	by := g.every(period).next(later(time.Now().Add(journalSoon), s.storedAt.Add(s.gap-period/2)))
	s.storeBy(by, g.every(detailBeats*period).next(by))
}

func (s *Stats) storeRarely() {
	by := s.group.Load().every(journalRarely).next(time.Now())
	s.storeBy(by, by)
}

// storePace has a change of the pace stored.
func (s *Stats) storePace(before, now FlowState) {
	switch {
	case s.lastWasRepeat && now.TrippedAt.Equal(before.TrippedAt):
		s.storeRarely()
	case now.NextProbeAt != before.NextProbeAt || (now.SendInterval == 0) != (before.SendInterval == 0):
		s.storeNews()
	default:
		s.storeSuccess()
	}
}

// requestFlush has everything stored now. It returns a channel that is closed when that was tried, or nil if
// there is nothing to store.
func (s *Stats) requestFlush() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.progressBy.IsZero() {
		return nil
	}
	now := time.Now()
	s.storeBy(now, now)
	return s.flushed.next()
}

// Run stores the journal until ctx ends. If that fails it tries again each second; the consumer
// reports trouble of the database.
func (s *Stats) Run(ctx context.Context) {
	for {
		var due <-chan time.Time
		s.mu.Lock()
		if !s.progressBy.IsZero() {
			due = time.After(time.Until(s.progressBy))
		}
		s.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-s.rescheduled:
		case <-due:
			_ = s.flush(ctx, s.group.Load().commit)
		}
	}
}

// Close stores the last records of a run, whose back-off ends with it.
func (s *Stats) Close(ctx context.Context) error {
	s.mu.Lock()
	dirty := !s.progressBy.IsZero() || s.flowStates != [2]FlowState{}
	s.flowStates = [2]FlowState{}
	s.detailsBy = time.Time{}
	s.mu.Unlock()
	if !dirty {
		return nil
	}
	return s.flush(ctx, s.db.UpdateLazy)
}

// flush stores what is due. After an error it keeps that for the next call.
func (s *Stats) flush(ctx context.Context, commit func(context.Context, func(*store.Tx) error) error) error {
	r, flushed := s.takeDue()
	defer flushed.fire()
	err := commit(ctx, func(tx *store.Tx) error { return s.queue.SaveStats(ctx, tx, r) })
	if err == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	u := &s.unstored
	u.Successes = appendBounded(r.Successes, u.Successes...)
	u.UncountedFailures = appendBounded(r.UncountedFailures, u.UncountedFailures...)
	u.Minutes = append(r.Minutes, u.Minutes...)
	again := time.Now().Add(time.Second)
	s.storeBy(again, again)
	return err
}

// takeDue returns the progress, with the details if they are due, and the callers that wait for them.
func (s *Stats) takeDue() (parked.Stats, broadcast) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	r := parked.Stats{Progress: s.unstored.Progress}
	if !s.detailsBy.After(now) {
		r, s.unstored = s.unstored, r
		s.detailsBy = time.Time{}
	}
	s.progressBy = s.detailsBy
	if now.Sub(s.storedAt) > 2*journalSteady {
		s.gap = journalSoon
	}
	s.gap = min(2*s.gap, journalSteady)
	s.storedAt = now

	pace := s.flowState()
	r.Progress.NextProbeAt, r.Progress.SendInterval = time.Time{}, pace.SendInterval
	if !pace.NextProbeAt.IsZero() {
		r.Progress.NextProbeAt = s.db.Now().Add(pace.NextProbeAt.Sub(now))
	}
	return r, s.flushed.take()
}
