package dispatch

import (
	"cmp"
	"slices"
	"time"
)

// This file is the part of a window that takes the results of calls.

// outcome is what a call has led to.
type outcome struct {
	done             []done
	sent             []*entry // those of done that were not skipped
	failed           []*Failure
	recovered        bool    // the call has ended a back-off
	troubled, healed *tenant // whose probes begin or end with it
}

// finish takes the result of a call.
func (w *window) finish(now Now, c *call, r Result) (o outcome) {
	if c.void {
		w.voided--
		return o
	}
	w.returnToLines(c)
	n := len(c.entries)
	if r.Taken > 0 {
		n = min(n, r.Taken)
	}
	probed := w.pace.Probing()
	w.refundUnsent(now.At, c, n)
	if r.reachedNobody() {
		w.refund(now.At, c)
	}
	switch {
	case r.Verdict == Unsent, r.Shared && c.number != w.started:
		if r.Shared {
			w.isolate(c)
		}
		for _, l := range c.lines {
			w.release(l)
		}
	case r.OK():
		o = w.succeed(now, c, r, n)
	default:
		o = w.fail(now, c, r, n)
	}
	for _, l := range slices.Compact(c.lines) {
		if l.stored && len(l.entries) > 0 && (w.halted || !w.sendsWithoutRows() || c.epoch != w.epoch) {
			w.release(l)
		}
		w.settle(l)
		if !r.OK() && l.queue != nil {
			l.queue.MoveToFront(l.place)
		}
	}
	if !probed && w.pace.Probing() {
		w.releaseClaimed()
	}
	return o
}

// isolate has each event of a call sent alone from now on. A full set starts over, because it cannot
// know which of its events have died or were discarded. The others return with their next failure.
func (w *window) isolate(c *call) {
	if len(w.alone) >= maxAlone {
		clear(w.alone)
	}
	for _, e := range c.entries {
		w.alone[e.EventID] = true
	}
}

// releaseClaimed leaves the stored lines that are ready to their rows.
func (w *window) releaseClaimed() {
	for queue := storedLines; queue < queues; queue++ {
		for w.ready[queue].Len() > 0 {
			w.release(w.ready[queue].Front().Value.(*line))
		}
	}
}

// returnToLines puts the events of a call back at the front of their lines.
func (w *window) returnToLines(c *call) {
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
		c.lines[i].flying--
		w.bytes[inCalls] -= e.size
		*w.waitingBytes(c.lines[i]) += e.size
	}
}

// succeed finishes the first n events of a call.
func (w *window) succeed(now Now, c *call, r Result, n int) (o outcome) {
	for i, e := range c.entries[:n] {
		l := c.lines[i]
		d := done{e.Position, e.EventID, e.DueAt(), r.Verdict == Skipped || r.Left[i], l.stored}
		o.done = append(o.done, d)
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
	w.changes.done = append(w.changes.done, o.done...)
	w.unstored += n
	if len(o.sent) == 0 { // no call was made, so this proves nothing
		w.refund(now.At, c)
		w.pace.ProbeAgain(now.At, c.began)
		for _, t := range c.tenants {
			t.pace.ProbeAgain(now.At, c.began)
		}
		return o
	}
	o.recovered = w.pace.Succeed(now, c.began)
	for _, l := range c.lines[:n] {
		if t := l.tenant; t != nil {
			t.failed = false
			if t.pace.Probing() {
				o.healed = t
			}
			t.pace.Succeed(now, c.began)
		}
	}
	// The success of a halved batch is no first proof: the refusal may have been about its other half.
	if first := o.sent[0]; w.pace.isRefusal(&first.Event) && (first.batch == 0 || w.pace.limit.spaces()) {
		w.proveLimit(now.At, first.Code)
	}
	w.anySize = false
	if !w.pace.limit.isProven() { // a batch above a limit on events would starve again
		w.grow(now.At, w.Batch)
	}
	return o
}

// proveLimit notes a limit. The batches that were halved before it was known are whole again.
func (w *window) proveLimit(now time.Time, code int) {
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
func (w *window) fail(now Now, c *call, r Result, n int) (o outcome) {
	worst := slices.MaxFunc(c.entries[:n], func(a, b *entry) int { return cmp.Compare(a.Waited, b.Waited) })
	whole := w.failureOf(c, worst, r)
	w.pace.Weigh(whole)
	blamed := w.blamed(c, whole)
	if blamed != nil && blamed.pace.Probing() {
		whole.explained, whole.slows = false, false
	}
	for _, t := range c.tenants {
		t.failed = t.failed || !(whole.explained || whole.IsOutage())
	}
	w.pace.adjustLimit(now.At, whole)
	if n > 1 && w.splits(whole) {
		w.halve(now, c, r, n)
		whole.excused = true // it is for the journal, and counts for no event
		return outcome{failed: []*Failure{whole}}
	}
	if blamed != nil && w.backOffTenant(now.At, blamed, whole) {
		o.troubled = blamed
	}
	if n > 1 { // no single event is to blame
		whole.excused = whole.mayBeEventsFault()
	} else if whole.mayBeEventsFault() { // the size of the event's batches was not the trouble
		w.batch = min(max(w.batch, worst.batch), w.Batch)
	}
	if whole.refused() && now.Stored.Sub(w.starvingSince(c.entries[:n], now)) >= starvesAfter {
		w.starve(now.At, n, w.Batch)
	}
	w.pace.backOff(now.At, whole)
	likeTheLast := w.pace.noteStreak(now.At, whole)
	wasFailing := !whole.since.IsZero() // and not dead or postponed
	if c.repeat && likeTheLast && wasFailing {
		whole.repeated = true
		w.cut(c.lines[0])
		return outcome{failed: []*Failure{whole}}
	}
	o.failed = w.parkFailed(c, whole, n)
	return o
}

// starvingSince returns since when one of some events has failed, and no call has succeeded.
func (w *window) starvingSince(entries []*entry, now Now) time.Time {
	since := now.Stored
	for _, e := range entries {
		if !e.FailingSince.IsZero() && e.FailingSince.Before(since) {
			since = e.FailingSince
		}
	}
	return later(since, w.pace.ProvenAt)
}

// splits reports whether a batch that did not succeed is halved. A limit usually counts calls, so while one
// slows the target, a refused batch stays whole until it looks hopeless.
func (w *window) splits(f *Failure) bool {
	if f.refused() {
		return !w.pace.limit.spaces() || !f.explained
	}
	return f.mayBeEventsFault() || f.waitsAlone()
}

// halve has the first n events of a failed batch sent again in smaller ones.
func (w *window) halve(now Now, c *call, r Result, n int) {
	for _, e := range c.entries[:n] {
		e.most, e.batch = (n+1)/2, max(e.batch, w.batch)
	}
	forgets := w.rowFirst || w.Room != nil // the events return to their rows, which keep no size
	if r.TooLarge || forgets {
		w.shrink(now.At, n)
	}
}

func (w *window) failureOf(c *call, e *entry, r Result) *Failure {
	return &Failure{Result: r, Event: &e.Record, Attempt: e.Attempts + 1, FailedAt: e.FailedAt, Began: c.began,
		first: !e.claimed, unclaimed: c.repeat, since: e.FailingSince, waited: e.Waited, patient: e.Attempts == 0 && e.Waited < min(w.BackoffMin, longest)}
}

// parkFailed parks the first event of each line among the first n events of a call, with the judgement on
// the whole call. They then wait equally long, so that they are one batch again.
func (w *window) parkFailed(c *call, whole *Failure, n int) (failed []*Failure) {
	for i, e := range c.entries[:n] {
		l := c.lines[i]
		if i > 0 && l == c.lines[i-1] {
			continue
		}
		f := w.failureOf(c, e, whole.Result)
		f.judgement = whole.judgement
		f.waited = whole.waited
		w.park(l)
		w.cut(l)
		failed = append(failed, f)
		w.urgent = true
	}
	w.changes.failed = append(w.changes.failed, failed...)
	return failed
}
