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
	flushed  awaited
}

// sooner returns the earlier of two times, of which a may be unset.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || b.Before(a) {
		return b
	}
	return a
}

// storeBy has the journal stored by these times at the latest. The caller holds j.mu, as for the functions below.
func (j *Stats) storeBy(progress, details time.Time) {
	j.detailsBy = sooner(j.detailsBy, details)
	if by := sooner(j.progressBy, progress); !by.Equal(j.progressBy) {
		j.progressBy = by
		signal(j.changed)
	}
}

func (j *Stats) storeNews() {
	by := time.Now().Add(journalSoon)
	j.storeBy(by, by)
}

func (j *Stats) storeSuccess() {
	g := j.group.Load()
	period := g.period()
	by := g.every(period).next(later(time.Now().Add(journalSoon), j.storedAt.Add(j.gap-period/2)))
	j.storeBy(by, g.every(detailBeats*period).next(by))
}

func (j *Stats) storeRarely() {
	by := j.group.Load().every(journalRarely).next(time.Now())
	j.storeBy(by, by)
}

// storePace has a change of the pace stored.
func (j *Stats) storePace(before, now FlowState) {
	switch {
	case j.repeating && now.Since.Equal(before.Since):
		j.storeRarely()
	case now.NextProbe != before.NextProbe || (now.Gap == 0) != (before.Gap == 0):
		j.storeNews()
	default:
		j.storeSuccess()
	}
}

// hurry has everything stored now. It returns a channel that is closed when that was tried, or nil if
// there is nothing to store.
func (j *Stats) hurry() <-chan struct{} {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.progressBy.IsZero() {
		return nil
	}
	now := time.Now()
	j.storeBy(now, now)
	return j.flushed.next()
}

// Run stores the journal until ctx ends. If that fails it tries again each second; the consumer
// reports trouble of the database.
func (j *Stats) Run(ctx context.Context) {
	for {
		var due <-chan time.Time
		j.mu.Lock()
		if !j.progressBy.IsZero() {
			due = time.After(time.Until(j.progressBy))
		}
		j.mu.Unlock()
		select {
		case <-ctx.Done():
			return
		case <-j.changed:
		case <-due:
			_ = j.flush(ctx, j.group.Load().commit)
		}
	}
}

// Close stores the last records of a run, whose back-off ends with it.
func (j *Stats) Close(ctx context.Context) error {
	j.mu.Lock()
	dirty := !j.progressBy.IsZero() || j.paces != [2]FlowState{}
	j.paces = [2]FlowState{}
	j.detailsBy = time.Time{}
	j.mu.Unlock()
	if !dirty {
		return nil
	}
	return j.flush(ctx, j.db.UpdateLazy)
}

// flush stores what is due. After an error it keeps that for the next call.
func (j *Stats) flush(ctx context.Context, commit func(context.Context, func(*store.Tx) error) error) error {
	r, flushed := j.takeDue()
	defer flushed.fire()
	err := commit(ctx, func(tx *store.Tx) error { return j.queue.SaveStats(ctx, tx, r) })
	if err == nil {
		return nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	u := &j.unstored
	u.Successes = keep(r.Successes, u.Successes...)
	u.UncountedFailures = keep(r.UncountedFailures, u.UncountedFailures...)
	u.Minutes = append(r.Minutes, u.Minutes...)
	again := time.Now().Add(time.Second)
	j.storeBy(again, again)
	return err
}

// takeDue returns the progress, with the details if they are due, and the callers that wait for them.
func (j *Stats) takeDue() (parked.Stats, awaited) {
	j.mu.Lock()
	defer j.mu.Unlock()
	now := time.Now()
	r := parked.Stats{Progress: j.unstored.Progress}
	if !j.detailsBy.After(now) {
		r, j.unstored = j.unstored, r
		j.detailsBy = time.Time{}
	}
	j.progressBy = j.detailsBy
	if now.Sub(j.storedAt) > 2*journalSteady {
		j.gap = journalSoon
	}
	j.gap = min(2*j.gap, journalSteady)
	j.storedAt = now

	pace := j.pace()
	r.Progress.NextProbeAt, r.Progress.SendInterval = time.Time{}, pace.Gap
	if !pace.NextProbe.IsZero() {
		r.Progress.NextProbeAt = j.db.Now().Add(pace.NextProbe.Sub(now))
	}
	return r, j.flushed.take()
}
