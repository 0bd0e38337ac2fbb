package dispatch

import (
	"container/list"
	"slices"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// The window is the core of a dispatcher: a state machine without database, clock or goroutines.
// It holds the unfinished events that may be sent soon, in one line per aggregate.
//
//	log ──add──► fresh line ──next──► call ──finish──► done
//	                │ park                      │ fails
//	                ▼                           ▼
//	              rows ──claim──► stored line ──next──► call
//
// A fresh line has no rows: the cursor stays before it. A stored line is the beginning of its
// aggregate's rows, of which the first says running, so that no operator changes them. What has to
// be stored collects in changes, and the window behaves as if it were stored already.
//
// This file has the lines, calls.go the calls, results.go their ends, and plan.go what the driver is to do next.

// Bounds of a window. memory.go bounds its bytes.
const (
	maxSpan     = 8192 // positions between the cursor and the last event that was read
	maxUnstored = 4096 // successes; no call starts while so many wait for a checkpoint
	enoughLines = 512  // fresh ones that are ready; more are read only to fill calls
)

// queuedEvent is an event in a window.
type queuedEvent struct {
	Event
	line    *aggregateQueue // nil once the event has left the window or has a row
	size    int             // see sizeOf
	most    int             // events in a call with it; 0 means any number
	batch   int             // the window's batch size before a call with it failed
	claimed bool            // it came from a row
}

// sizeOf is about how many bytes an event takes, in memory or as a document.
func sizeOf(r *outbox.Record) int { return len(r.Payload) + len(r.RawHeaders) + 400 }

// aggregateQueue is the events of one aggregate that are in a window.
type aggregateQueue struct {
	aggregate outbox.Aggregate
	tenant    *tenant // nil without Settings.Tenants
	entries   []*queuedEvent
	flying    int // how many of the first entries are in a call
	stored    bool
	changed   bool          // changes.lines has it
	queue     *list.List    // in which it waits for a call, or nil
	place     *list.Element // there
	kind      int           // of that queue
}

// Lines that are ready wait in three queues, which take turns so that none starves another.
const (
	freshLines = iota
	storedLines
	retryLines // stored ones whose first event has failed before
	queues
)

// changeSet is what a checkpoint stores.
type changeSet struct {
	blocked    []int64      // positions of events that get rows
	delayed    []*Event     // events that wait for their time; blocked has those too that are behind another
	completed  []completion // in the order of their results
	failed     []*Failure
	released   []string           // ids of running events that the window has let go
	reserved   []string           // ids of the first events of stored lines
	aggregates []outbox.Aggregate // whose rows have changed
	waiting    int                // how many events begin to wait without having been tried
	cursor     int64
	ahead      int64 // the highest position that has a result or a row
}

// completion is a finished event.
type completion struct {
	position int64
	eventID  string
	dueAt    time.Time
	skipped  bool
	isParked bool // it has a row
}

type scheduler struct {
	*Settings
	pace       FlowControl
	hasTenants bool // Settings.Tenants, as it was at first
	rowFirst   bool // an event gets its row before each call
	halted     bool // no call starts, and nothing is read

	declined int64 // the position of the last event that a probe took by its type, and that is not routed

	lines map[outbox.Aggregate]*aggregateQueue
	ready [queues]list.List
	turn  int            // the queue from which the last call came
	fresh []*queuedEvent // in log order; those at the front may have left

	bytes   byteCounts // of its events
	allowed byteCounts // by the budget of its group

	cursor   int64     // as last stored
	read     int64     // events up to here have been added
	more     bool      // the log may have events after that
	rewound  bool      // the log is read again once the results so far are stored
	searched bool      // the rest of the log has only aggregates that are in the window
	epoch    int       // rises when a page that is being read becomes useless
	dueAt    time.Time // of the earliest row, by the store's clock; zero if none will be due

	calls
	tenancy
	changes  changeSet
	touched  []*aggregateQueue // those of changes.lines
	urgent   bool              // the changes should be stored at once
	unstored int               // successes, also those of a checkpoint that is under way
	storedAt time.Time         // when the last checkpoint was taken
	beat     flushSchedule     // of the checkpoints that are not urgent
	dirtyAt  time.Time         // since when there has been something to store; zero until that is noticed
}

func newScheduler(s *Settings) *scheduler {
	return &scheduler{Settings: s, hasTenants: s.MultiTenant, allowed: groupBudget, lines: map[outbox.Aggregate]*aggregateQueue{}, calls: calls{sizing: sizing{batch: s.Batch}, alone: map[string]bool{}},
		tenancy: tenancy{tenants: map[string]*tenant{}}}
}

// logEvent is an event of the log that the consumer has to send.
type logEvent struct {
	*outbox.Record
	behind  bool // its aggregate has rows that go first
	delayed bool // see Dispatcher.isDelayed
}

// add takes the unfinished events of the log up to position through.
func (w *scheduler) add(events []logEvent, through int64) {
	for _, a := range events {
		l := w.lineOf(a.Aggregate())
		e := &queuedEvent{Event: Event{Record: *a.Record}, line: l, size: sizeOf(a.Record)}
		behindRows := a.behind || l.stored
		if !a.delayed && !behindRows {
			l.entries = append(l.entries, e)
			w.fresh = append(w.fresh, e)
			w.bytes[inFreshLines] += e.size
			w.settle(l)
			if l.tenant != nil {
				l.tenant.mayHaveUntried = true
			}
			continue
		}
		behind := behindRows || len(l.entries) > 0
		w.park(l)
		if behind {
			w.changes.blocked = append(w.changes.blocked, a.Position)
		}
		if a.delayed {
			w.changes.delayed = append(w.changes.delayed, &e.Event)
		}
		w.changes.waiting++
		w.changes.ahead = max(w.changes.ahead, a.Position)
	}
	w.read = through
	w.searched, w.everyoneIn = false, false
}

// addClaimed takes the first rows of an aggregate, of which a checkpoint has marked the first as running.
func (w *scheduler) addClaimed(events []Event) *aggregateQueue {
	l := w.lineOf(events[0].Aggregate())
	l.stored = true
	for _, e := range events {
		l.entries = append(l.entries, &queuedEvent{Event: e, size: sizeOf(&e.Record), claimed: true})
		w.bytes[inStoredLines] += sizeOf(&e.Record)
	}
	// An event that may be to blame goes alone, so that it holds up no other. A limit blames none.
	if first := events[0]; first.Attempts > 0 || (first.LastDelay > 0 && !first.FailedAt.IsZero() && !w.pace.limit.isProven()) {
		l.entries[0].most = 1
	}
	w.settle(l)
	if l.tenant != nil {
		l.tenant.noteClaim()
	}
	return l
}

func (w *scheduler) lineOf(a outbox.Aggregate) *aggregateQueue {
	l := w.lines[a]
	if l == nil {
		l = &aggregateQueue{aggregate: a}
		w.lines[a] = l
		if w.hasTenants {
			l.tenant = w.tenantOf(parked.TenantPrefix(a))
			l.tenant.lines++
		}
	}
	return l
}

// settle puts a line into its queue if it is ready, and forgets it if nothing is left of it.
func (w *scheduler) settle(l *aggregateQueue) {
	switch {
	case len(l.entries) == 0 || l.flying > 0:
		w.dequeue(l) // it has nothing to send now
	case !l.stored:
		w.enqueue(l, freshLines)
	case l.entries[0].FailedAt.IsZero():
		w.enqueue(l, storedLines)
	default:
		w.enqueue(l, retryLines)
	}
	if len(l.entries) > 0 || l.changed || w.lines[l.aggregate] != l {
		return
	}
	delete(w.lines, l.aggregate)
	w.searched = false
	if t := l.tenant; t != nil {
		t.lines--
		w.everyoneIn = w.everyoneIn && t.lines > 0
	}
}

func (w *scheduler) enqueue(l *aggregateQueue, kind int) {
	if l.queue == &w.ready[kind] {
		return
	}
	w.dequeue(l)
	l.queue, l.kind = &w.ready[kind], kind
	l.place = l.queue.PushBack(l)
	if l.tenant != nil {
		l.tenant.ready[kind]++
	}
}

func (w *scheduler) dequeue(l *aggregateQueue) {
	if l.queue == nil {
		return
	}
	l.queue.Remove(l.place)
	l.queue = nil
	if l.tenant != nil {
		l.tenant.ready[l.kind]--
	}
}

// touch notes that the rows of a line change.
func (w *scheduler) touch(l *aggregateQueue) {
	if !l.changed {
		l.changed, w.touched = true, append(w.touched, l)
	}
}

// park gives the events of a fresh line rows, and keeps only those that are in flight.
func (w *scheduler) park(l *aggregateQueue) {
	w.touch(l)
	if l.stored {
		return
	}
	for _, e := range l.entries {
		w.changes.blocked = append(w.changes.blocked, e.Position)
		w.changes.ahead = max(w.changes.ahead, e.Position)
		e.line = nil
	}
	w.changes.waiting += max(len(l.entries)-max(l.flying, 1), 0)
	w.cut(l)
	l.stored, w.urgent = true, true
}

// cut forgets the events of a line that are not in flight.
func (w *scheduler) cut(l *aggregateQueue) {
	for _, e := range l.entries[l.flying:] {
		*w.waitingBytes(l) -= e.size
		e.line, e.Payload = nil, nil
	}
	l.entries = slices.Delete(l.entries, l.flying, len(l.entries))
	w.settle(l)
}

func (w *scheduler) waitingBytes(l *aggregateQueue) *int {
	if l.stored {
		return &w.bytes[inStoredLines]
	}
	return &w.bytes[inFreshLines]
}

// release leaves a line to its rows, apart from the events that are in flight.
func (w *scheduler) release(l *aggregateQueue) {
	if l.stored && l.flying == 0 && len(l.entries) > 0 {
		w.changes.released = append(w.changes.released, l.entries[0].EventID)
	}
	w.park(l)
	w.cut(l)
	w.urgent = true
}

// prepareClaim reports whether an aggregate's rows may be claimed. If the window has events of it, as after
// an operator has resent an earlier one, they get rows first.
func (w *scheduler) prepareClaim(a outbox.Aggregate) bool {
	l := w.lines[a]
	if l == nil || (len(l.entries) == 0 && !l.changed) {
		return true
	}
	w.release(l)
	return false
}

// safeCursor returns the position up to which every event is finished or has a row.
func (w *scheduler) safeCursor() int64 {
	for len(w.fresh) > 0 && w.fresh[0].line == nil {
		w.fresh[0], w.fresh = nil, w.fresh[1:]
	}
	if len(w.fresh) > 0 {
		return w.fresh[0].Position - 1
	}
	return w.read
}

// rewind forgets all events that are not in flight, so that the log is read again after position
// from, or after the last finished one if that is lower.
func (w *scheduler) rewind(from int64) {
	w.read, w.more = min(from, w.safeCursor()), true
	w.epoch++
	for _, l := range w.lines {
		if !l.stored {
			w.cut(l)
		}
		if len(l.entries) > 0 {
			w.release(l)
		}
	}
	w.rewound = w.isDirty()
	w.urgent = w.urgent || w.rewound
}

// setHalted stops or resumes sending. A halted window holds only the events in flight.
func (w *scheduler) setHalted(halted bool) {
	if w.halted != halted {
		w.halted = halted
		w.rewind(w.read)
	}
}

// configure switches to other settings.
func (w *scheduler) configure(now time.Time, s *Settings) {
	if s.Batch != w.Batch {
		w.sizing = sizing{batch: s.Batch}
	}
	if s.Receiver != w.Receiver { // what was learned about the old one does not apply
		w.sizing = sizing{batch: s.Batch}
		w.releaseAll()
	}
	before, moved := w.rateBucket(), s.Receiver != w.Receiver
	w.Settings = s
	if after := w.rateBucket(); moved || before.interval == 0 {
		w.rate = spacer{}
	} else if after.interval != before.interval {
		w.rate.convert(now, before, after)
	}
	w.rewind(w.read)
}

// reset forgets everything, because the consumer was reset. The results of the calls in flight are
// ignored, and no call starts until they have ended.
func (w *scheduler) reset(cursor int64) {
	w.voided += w.flying.Len()
	for c := range w.eachCall {
		c.void = true
	}
	w.flying.Init()
	clear(w.lines)
	clear(w.alone)
	for i := range w.ready {
		w.ready[i].Init()
	}
	w.tenancy = tenancy{tenants: map[string]*tenant{}}
	w.fresh = nil
	w.touched = nil
	w.changes = changeSet{}
	w.bytes = byteCounts{}
	w.unstored = 0
	w.urgent = false
	w.rewound = false
	w.cursor = cursor
	w.read = cursor
	w.more = true
	w.retries = 0
	w.unclaimed = nil
	w.exclusive = false
	w.epoch++
}

// isDirty reports whether there is something to store.
func (w *scheduler) isDirty() bool {
	return len(w.touched)+len(w.changes.completed) > 0 || w.safeCursor() > w.cursor
}

// takeChanges returns what has to be stored. The driver calls committed once it is.
func (w *scheduler) takeChanges(now time.Time) changeSet {
	c := w.changes
	c.cursor = w.safeCursor()
	for _, l := range w.touched {
		c.aggregates = append(c.aggregates, l.aggregate)
		l.changed = false
		if len(l.entries) > 0 && l != w.unclaimed {
			c.reserved = append(c.reserved, l.entries[0].EventID)
		}
	}
	w.changes = changeSet{}
	w.touched = nil
	w.urgent = false
	w.rewound = false
	w.storedAt = now
	w.dirtyAt = time.Time{}
	return c
}

// changesCommitted notes that changes are stored.
func (w *scheduler) changesCommitted(c changeSet) {
	w.cursor = c.cursor
	w.unstored -= len(c.completed)
	for _, a := range c.aggregates {
		if l := w.lines[a]; l != nil {
			w.settle(l)
		}
	}
}
