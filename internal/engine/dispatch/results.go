package dispatch

import (
	"cmp"
	"slices"
	"time"
)

// This file is the part of a window that takes the results of calls.

// outcome is what a call has led to.
type outcome struct {
	completed        []completion
	sent             []*queuedEvent // those of done that were not skipped
	failed           []*Failure
	recovered        bool    // the call has ended a back-off
	troubled, healed *tenant // whose probes begin or end with it
}

// complete takes the result of a call.
func (w *scheduler) complete(now Now, c *request, r Result) (o outcome) {
	if c.void {
		w.voided--
		return o
	}
	w.returnToLines(c)
	n := len(c.entries)
	if r.EventCount > 0 {
		n = min(n, r.EventCount)
	}
	probed := w.pace.IsTripped()
	w.refundUnsent(now.Monotonic, c, n)
	if r.reachedNoReceiver() {
		w.refund(now.Monotonic, c)
	}
	switch {
	case r.Verdict == Unsent, r.ConnectionLost && c.number != w.started:
		if r.ConnectionLost {
			w.isolate(c)
		}
		for _, l := range c.queues {
			w.release(l)
		}
	case r.OK():
		o = w.succeed(now, c, r, n)
	default:
		o = w.fail(now, c, r, n)
	}
	for _, l := range slices.Compact(c.queues) {
		if l.stored && len(l.entries) > 0 && (w.halted || !w.sendsWithoutRows() || c.epoch != w.epoch) {
			w.release(l)
		}
		w.settle(l)
		if !r.OK() && l.queue != nil {
			l.queue.MoveToFront(l.place)
		}
	}
	if !probed && w.pace.IsTripped() {
		w.releaseClaimed()
	}
	return o
}

// isolate has each event of a call sent alone from now on. A full set starts over, because it cannot
// know which of its events have died or were discarded. The others return with their next failure.
func (w *scheduler) isolate(c *request) {
	if len(w.alone) >= maxIsolated {
		clear(w.alone)
	}
	for _, e := range c.entries {
		w.alone[e.EventID] = true
	}
}

// releaseClaimed leaves the stored lines that are ready to their rows.
func (w *scheduler) releaseClaimed() {
	for queue := storedLines; queue < queues; queue++ {
		for w.ready[queue].Len() > 0 {
			w.release(w.ready[queue].Front().Value.(*aggregateQueue))
		}
	}
}

// returnToLines puts the events of a call back at the front of their lines.
func (w *scheduler) returnToLines(c *request) {
	w.flying.Remove(c.place)
	w.exclusive = false
	if c.repeat {
		w.unclaimed = nil
	}
	if c.retry {
		w.retries--
	}
	for _, t := range c.tenants {
		t.flying--
	}
	for i, e := range c.entries {
		c.queues[i].flying--
		w.bytes[bytesInFlight] -= e.size
		*w.waitingBytes(c.queues[i]) += e.size
	}
}

// succeed finishes the first n events of a call.
func (w *scheduler) succeed(now Now, c *request, r Result, n int) (o outcome) {
	for i, e := range c.entries[:n] {
		l := c.queues[i]
		d := completion{e.Position, e.EventID, e.DueAt(), r.Verdict == Skipped || r.SkippedAt[i], l.stored}
		o.completed = append(o.completed, d)
		if !d.skipped {
			o.sent = append(o.sent, e)
		}
		*w.waitingBytes(l) -= e.size
		l.entries[0] = nil
		l.entries = l.entries[1:]
		e.line = nil
		e.Payload = nil
		delete(w.alone, e.EventID)
		if l.stored {
			w.touch(l)
			w.urgent = w.urgent || len(l.entries) == 0 // the aggregate's next row becomes due
		}
		w.changes.ahead = max(w.changes.ahead, e.Position)
	}
	w.changes.completed = append(w.changes.completed, o.completed...)
	w.unstored += n
	if len(o.sent) == 0 { // no call was made, so this proves nothing
		w.refund(now.Monotonic, c)
		w.pace.ProbeAgain(now.Monotonic, c.began)
		for _, t := range c.tenants {
			t.pace.ProbeAgain(now.Monotonic, c.began)
		}
		return o
	}
	o.recovered = w.pace.RecordSuccess(now, c.began)
	for _, l := range c.queues[:n] {
		if t := l.tenant; t != nil {
			t.failed = false
			if t.pace.IsTripped() {
				o.healed = t
			}
			t.pace.RecordSuccess(now, c.began)
		}
	}
	// The success of a halved batch is no first proof: the refusal may have been about its other half.
	if first := o.sent[0]; w.pace.isRefusal(&first.Event) && (first.batch == 0 || w.pace.limit.spaces()) {
		w.proveLimit(now.Monotonic, first.Code)
	}
	w.anySize = false
	if !w.pace.limit.isProven() { // a batch above a limit on events would starve again
		w.grow(now.Monotonic, w.Batch)
	}
	return o
}

// proveLimit notes a limit. The batches that were halved before it was known are whole again.
func (w *scheduler) proveLimit(now time.Time, code int) {
	if !w.pace.limit.isProven() {
		for _, t := range w.tenants {
			t.failed = false
		}
		for _, l := range w.lines {
			for _, e := range l.entries {
				if e.Attempts == 0 {
					e.most = 0
				}
			}
		}
	}
	w.pace.limit.prove(now, code)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// fail takes a call with n events that has not succeeded. For the pace, it is one failure.
func (w *scheduler) fail(now Now, c *request, r Result, n int) (o outcome) {
	worst := slices.MaxFunc(c.entries[:n], func(a, b *queuedEvent) int { return cmp.Compare(a.LastDelay, b.LastDelay) })
	whole := w.failureOf(c, worst, r)
	w.pace.Classify(whole)
	blamed := w.blamed(c, whole)
	if blamed != nil && blamed.pace.IsTripped() {
		whole.explained, whole.slows = false, false
	}
	for _, t := range c.tenants {
		t.failed = t.failed || !(whole.explained || whole.IsOutage())
	}
	w.pace.adjustLimit(now.Monotonic, whole)
	if n > 1 && w.splits(whole) {
		w.halve(now, c, r, n)
		whole.attemptWaived = true // it is for the journal, and counts for no event
		return outcome{failed: []*Failure{whole}}
	}
	if blamed != nil && w.backOffTenant(now.Monotonic, blamed, whole) {
		o.troubled = blamed
	}
	if n > 1 { // no single event is to blame
		whole.attemptWaived = whole.mayBeEventsFault()
	} else if whole.mayBeEventsFault() { // the size of the event's batches was not the trouble
		w.batch = min(max(w.batch, worst.batch), w.Batch)
	}
	if whole.isOverload() && now.Wall.Sub(w.starvingSince(c.entries[:n], now)) >= starvesAfter {
		w.starve(now.Monotonic, n, w.Batch)
	}
	w.pace.backOff(now.Monotonic, whole)
	likeTheLast := w.pace.noteStreak(now.Monotonic, whole)
	wasFailing := !whole.failingSince.IsZero() // and not dead or postponed
	if c.repeat && likeTheLast && wasFailing {
		whole.isRepeat = true
		w.cut(c.queues[0])
		return outcome{failed: []*Failure{whole}}
	}
	o.failed = w.parkFailed(c, whole, n)
	return o
}

// starvingSince returns since when one of some events has failed, and no call has succeeded.
func (w *scheduler) starvingSince(entries []*queuedEvent, now Now) time.Time {
	since := now.Wall
	for _, e := range entries {
		if !e.FailingSince.IsZero() && e.FailingSince.Before(since) {
			since = e.FailingSince
		}
	}
	return later(since, w.pace.ProvenAt)
}

// splits reports whether a batch that did not succeed is halved. A limit usually counts calls, so while one
// slows the target, a refused batch stays whole until it looks hopeless.
func (w *scheduler) splits(f *Failure) bool {
	if f.isOverload() {
		return !w.pace.limit.spaces() || !f.explained
	}
	return f.mayBeEventsFault() || f.postponesUnknownEvent()
}

// halve has the first n events of a failed batch sent again in smaller ones.
func (w *scheduler) halve(now Now, c *request, r Result, n int) {
	for _, e := range c.entries[:n] {
		e.most, e.batch = (n+1)/2, max(e.batch, w.batch)
	}
	forgets := w.rowFirst || w.Capacity != nil // the events return to their rows, which keep no size
	if r.TooLarge || forgets {
		w.shrink(now.Monotonic, n)
	}
}

func (w *scheduler) failureOf(c *request, e *queuedEvent, r Result) *Failure {
	return &Failure{Result: r, Event: &e.Record, Attempt: e.Attempts + 1, FailedAt: e.FailedAt, StartedAt: c.began,
		wasFresh: !e.claimed, isReadOnlyProbe: c.repeat, failingSince: e.FailingSince, lastDelay: e.LastDelay, inGracePeriod: e.Attempts == 0 && e.LastDelay < min(w.BackoffMin, longest)}
}

// parkFailed parks the first event of each line among the first n events of a call, with the judgement on
// the whole call. They then wait equally long, so that they are one batch again.
func (w *scheduler) parkFailed(c *request, whole *Failure, n int) (failed []*Failure) {
	for i, e := range c.entries[:n] {
		l := c.queues[i]
		if i > 0 && l == c.queues[i-1] {
			continue
		}
		f := w.failureOf(c, e, whole.Result)
		f.failureClass = whole.failureClass
		f.lastDelay = whole.lastDelay
		w.park(l)
		w.cut(l)
		failed = append(failed, f)
		w.urgent = true
	}
	w.changes.failed = append(w.changes.failed, failed...)
	return failed
}
