package consumer

import (
	"context"
	"sync"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// journalDelay is how long results are collected before they are stored together.
const journalDelay = 250 * time.Millisecond

// maxAnswerBytes bounds the response that is kept with a success.
const maxAnswerBytes = 1 << 10

// journal collects how calls ended, for Status and for the consumer's records (package
// parked). It is safe for concurrent use.
type journal struct {
	changed chan struct{} // capacity 1: there is something to store

	mu        sync.Mutex
	unstored  parked.Records // its Progress is always current
	dirty     bool
	failure   *failure  // of the last call; nil if it succeeded or returned Later
	sameSince time.Time // since when every call has failed with the same first line
}

// succeeded notes calls that succeeded, of which last is the latest, and returns since when all
// calls had failed before. external says that last is kept among the responses.
func (j *journal) succeeded(calls int, last parked.Response, external bool) (failingSince time.Time) {
	j.mu.Lock()
	defer j.mu.Unlock()
	r := &j.unstored
	failingSince, j.failure = r.Progress.FailingSince, nil
	r.Progress = parked.Progress{SucceededAt: last.At, Last: last}
	j.minute(last.At).Delivered += int64(calls)
	if external {
		r.Successes = keep(r.Successes, last)
	}
	j.touch()
	return failingSince
}

// failed notes a call that ended with f at a time.
func (j *journal) failed(f *failure, at time.Time) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if f.kind == kindLater {
		j.failure = nil
		return
	}
	if j.failure == nil || retry.FirstLine(j.failure.text) != retry.FirstLine(f.text) {
		j.sameSince = at
	}
	r := &j.unstored
	j.failure = &failure{text: retry.Shorten(f.text), kind: f.kind} // without the event's payload
	r.Progress.Last = parked.Response{EventID: f.event.EventID, Position: f.event.Position, Attempt: f.attempt, Failed: true,
		Status: f.response.Status, Duration: f.took, Answer: j.failure.text, At: at}
	if r.Progress.FailingSince.IsZero() {
		r.Progress.FailingSince = at
	}
	j.minute(at).Failed++
	if !f.counts() {
		r.Excused = keep(r.Excused, r.Progress.Last)
	}
	j.touch()
}

// keep appends responses, and drops the oldest if there are more than are kept.
func keep(all []parked.Response, more ...parked.Response) []parked.Response {
	all = append(all, more...)
	return all[max(0, len(all)-parked.KeptResponses):]
}

// minute returns the counts that a call at this time adds to. The caller holds j.mu.
func (j *journal) minute(at time.Time) *parked.Minute {
	all, start := &j.unstored.Minutes, at.Truncate(time.Minute)
	if n := len(*all); n == 0 || !(*all)[n-1].Start.Equal(start) {
		*all = append(*all, parked.Minute{Start: start})
	}
	return &(*all)[len(*all)-1]
}

// touch has the records stored soon. The caller holds j.mu.
func (j *journal) touch() {
	j.dirty = true
	select {
	case j.changed <- struct{}{}:
	default:
	}
}

// rescheduled has the records stored soon, because the time of the next probe has changed.
func (j *journal) rescheduled() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.touch()
}

// take returns what was collected since the last call, and whether there is anything.
func (j *journal) take() (r parked.Records, dirty bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	r, dirty = j.unstored, j.dirty
	j.unstored, j.dirty = parked.Records{Progress: r.Progress}, false
	return r, dirty
}

// restore undoes take for records that could not be stored.
func (j *journal) restore(r parked.Records) {
	j.mu.Lock()
	defer j.mu.Unlock()
	u := &j.unstored
	u.Successes, u.Excused, u.Minutes = keep(r.Successes, u.Successes...), keep(r.Excused, u.Excused...), append(r.Minutes, u.Minutes...)
	j.touch()
}

// describe fills in what Status says about the last calls.
func (j *journal) describe(s *Status, throttled bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	s.LastSuccessAt = j.unstored.Progress.SucceededAt
	if f := j.failure; f != nil {
		s.LastFailureAt, s.LastFailure, s.SameFailureSince = j.unstored.Progress.Last.At, f.text, j.sameSince
		s.Down = !f.parks() || throttled
	}
}

// loadRecords continues the records of the consumer's last run.
func (c *Consumer) loadRecords(ctx context.Context) error {
	p, err := parked.ReadProgress(ctx, c.db.Reader(), c.opts.Name)
	if err != nil {
		return err
	}
	c.pause.mu.Lock()
	c.pause.provenAt = p.SucceededAt.Add(-p.Last.Duration)
	c.pause.mu.Unlock()
	c.journal.mu.Lock()
	defer c.journal.mu.Unlock()
	if c.journal.unstored.Progress = p; !p.NextProbeAt.IsZero() { // that back-off has ended with its run
		c.journal.touch()
	}
	return nil
}

// keepRecords stores the journal until ctx ends. If that fails it tries again each second; the
// batches report trouble of the database.
func (c *Consumer) keepRecords(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.journal.changed:
		}
		if !retry.Pause(ctx, journalDelay) {
			return
		}
		r, dirty := c.journal.take()
		if dirty && c.db.UpdateLazy(ctx, func(tx *store.Tx) error { return c.storeRecords(ctx, tx, r) }) != nil {
			c.journal.restore(r)
			retry.Pause(ctx, time.Second)
		}
	}
}

// storeRecords writes records, with the time of the next probe.
func (c *Consumer) storeRecords(ctx context.Context, tx *store.Tx, r parked.Records) error {
	r.Progress.NextProbeAt = time.Time{}
	if at, _ := c.pause.nextProbe(); !at.IsZero() {
		r.Progress.NextProbeAt = tx.Now().Add(time.Until(at))
	}
	return c.queue.Store(ctx, tx, r)
}
