package dispatch

import (
	"cmp"
	"container/list"
	"slices"
	"time"
)

// calls is the part of a window that knows the calls in flight.
type calls struct {
	flying    list.List // of *call, oldest first
	unclaimed *line     // of the repeat in flight, or nil
	retries   int       // calls in flight that leave a slot free; see lineFor
	voided    int       // calls in flight from before a reset
	started   int       // calls so far
	exclusive bool      // the call in flight must stay alone

	rate, gap spacer
	alone     map[string]bool // ids of events that were in flight when something shared failed
	sizing
}

// call is one call of a Sender.
type call struct {
	sender  Sender
	events  []Event
	entries []*entry // of the events
	lines   []*line  // of each entry
	began   time.Time
	place   *list.Element

	number int  // among the window's calls, if no other was in flight at its start; otherwise 0
	cost   int  // tokens that it has taken from the rate
	retry  bool // it counts towards calls.retries
	slow   bool // its events have been given rows
	leased bool // it only waits for a result; see Settings.Leased
	repeat bool // its row was not claimed; see repeat.go
	void   bool
}

const (
	// slowCall is the time after which a call's events get rows, so that the cursor can move on.
	slowCall = time.Second
	// batchBytes bounds the payloads of a call, unless it has only one event.
	batchBytes = 1 << 20
	// maxAlone bounds calls.alone.
	maxAlone = 4096
)

func (w *window) eachCall(yield func(*call) bool) {
	for at := w.flying.Front(); at != nil && yield(at.Value.(*call)); at = at.Next() {
	}
}

// inFlight returns the ids of the events in flight.
func (w *window) inFlight() (ids []string) {
	for c := range w.eachCall {
		for _, e := range c.entries {
			ids = append(ids, e.EventID)
		}
	}
	return ids
}

// freeSlots returns how many calls may begin now.
func (w *window) freeSlots(now time.Time) int {
	outOfMemory := w.Bytes > 0 && w.bytes[inCalls] >= min(w.Bytes, w.allowed[inCalls])
	if w.halted || w.exclusive || w.voided > 0 || w.unstored >= maxUnstored || outOfMemory {
		return 0
	}
	return w.allowedCalls(now, max(w.Concurrency-w.flying.Len(), 0))
}

// sendsWithoutRows reports whether fresh lines are sent without getting rows first.
func (w *window) sendsWithoutRows() bool { return !w.rowFirst && w.Room == nil && !w.pace.Probing() }

// callSize returns how many events a call may have. A probe has one, unless calls are what the
// receiver limits.
func (w *window) callSize() int {
	if w.pace.Probing() && !w.pace.limit.isProven() {
		return 1
	}
	return w.batch
}

// lineFor returns the line whose turn it is, and its queue. Retries leave one of several slots free,
// because each of them may run into its timeout again. Fresh lines leave one for rows that are due.
func (w *window) lineFor(now Now, free int) (*line, int) {
	for i := range queues {
		queue := (w.turn + 1 + i) % queues
		front := w.ready[queue].Front()
		if front == nil {
			continue
		}
		if queue == retryLines && w.retries >= max(1, w.Concurrency-1) && !w.pace.Probing() {
			continue
		}
		if queue == freshLines {
			lastSlotIsForRows := free == 1 && w.turn == freshLines && w.claimed() == 0 && w.unclaimed == nil && w.rowsDue(now)
			if !w.sendsWithoutRows() || lastSlotIsForRows {
				continue
			}
		}
		return front.Value.(*line), queue
	}
	return nil, 0
}

// companion returns a line that may join a call, or nil.
func (w *window) companion(c *call) *line {
	queue := &w.ready[storedLines]
	switch {
	case c.retry:
		queue = &w.ready[retryLines]
	case queue.Len() == 0 && w.sendsWithoutRows():
		queue = &w.ready[freshLines]
	}
	if queue.Len() == 0 {
		return nil
	}
	l := queue.Front().Value.(*line)
	if c.retry && !c.entries[0].mayJoin(&l.entries[0].Event) {
		return nil
	}
	return l
}

// next returns a call that begins now, or nil.
func (w *window) next(now Now) *call {
	free := w.freeSlots(now.At)
	if free == 0 {
		return nil
	}
	l, queue := w.lineFor(now, free)
	if l == nil {
		return nil
	}
	alone := w.alone[l.entries[0].EventID]
	if alone && w.flying.Len() > 0 {
		return nil
	}
	c := &call{retry: queue == retryLines}
	most := w.callSize()
	size := 0
	if alone {
		most = 1
	}
	w.turn, w.exclusive = queue, alone
	for l != nil && w.fill(c, l, &most, &size) {
		l = w.companion(c)
	}
	if w.pace.Probing() { // what did not fit waits for the next probe
		w.releaseClaimed()
	}
	w.charge(now.At, c)
	return w.start(now, c)
}

// fill adds the events of a line to a call as far as they fit, and reports whether another line may
// follow. most and size are the call's limit and its bytes.
func (w *window) fill(c *call, l *line, most, size *int) bool {
	for _, e := range l.entries {
		limit := *most
		if e.most > 0 {
			limit = min(limit, e.most)
		}
		if len(c.entries) > 0 && (len(c.entries) >= limit || *size+e.size > batchBytes || w.alone[e.EventID]) {
			return false
		}
		*most = limit
		*size += e.size
		w.join(c, l)
	}
	return len(c.entries) < *most
}

// join adds the next event of a line to a call.
func (w *window) join(c *call, l *line) {
	e := l.entries[l.flying]
	c.entries = append(c.entries, e)
	c.lines = append(c.lines, l)
	c.events = append(c.events, e.Event)
	*w.waitingBytes(l) -= e.size
	w.bytes[inCalls] += e.size
	l.flying++
	w.settle(l)
}

// start notes that a call is in flight.
func (w *window) start(now Now, c *call) *call {
	w.started++
	if w.flying.Len() == 0 {
		c.number = w.started
	}
	if c.retry {
		w.retries++
	}
	if len(c.entries) == 1 { // only a batch is sent again from memory
		c.entries[0].Payload = nil
	}
	c.sender = w.Sender
	c.began = now.At
	c.place = w.flying.PushBack(c)
	return c
}

// resume returns the call for a claimed event that the receiver holds already.
func (w *window) resume(now Now, l *line) *call {
	c := &call{leased: true}
	w.join(c, l)
	return w.start(now, c)
}

// extend adds the next event of its line to a call with one line, and returns it.
func (w *window) extend(c *call) (Event, bool) {
	l := c.lines[0]
	if c.void || l.flying == len(l.entries) {
		return Event{}, false
	}
	w.join(c, l)
	return c.events[len(c.events)-1], true
}

// outcome is what a call has led to.
type outcome struct {
	done      []done
	sent      []*entry // those of done that were not skipped
	failed    []*Failure
	recovered bool // the call has ended a back-off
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
		o.failed = w.fail(now, c, r, n)
	}
	for _, l := range slices.Compact(c.lines) {
		if l.stored && len(l.entries) > 0 && (w.halted || !w.sendsWithoutRows()) {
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
		return o
	}
	o.recovered = w.pace.Succeed(now, c.began)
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
func (w *window) fail(now Now, c *call, r Result, n int) []*Failure {
	worst := slices.MaxFunc(c.entries[:n], func(a, b *entry) int { return cmp.Compare(a.Waited, b.Waited) })
	whole := w.failureOf(c, worst, r)
	w.pace.Weigh(whole)
	w.pace.adjustLimit(now.At, whole)
	if n > 1 && w.splits(whole) {
		w.halve(now, c, r, n)
		whole.excused = true // it is for the journal, and counts for no event
		return []*Failure{whole}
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
		return []*Failure{whole}
	}
	return w.parkFailed(c, whole, n)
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
