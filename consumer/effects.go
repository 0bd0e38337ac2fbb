package consumer

import (
	"context"
	"database/sql"
	"slices"
	"strings"
	"sync"
	"time"

	"outlog/internal/observe"
	"outlog/internal/parked"
	"outlog/store"
)

// External effects.
//
// A Do handler never runs in a transaction. The batch that comes to its event
// parks it in state running and moves on; the effect starts after that commit,
// and its result is stored in a later transaction (effects_store.go): an inbox row
// instead of the parked one, or a recorded failure. A crash in between leaves the row
// running, and the next start makes it due again, with its attempts unchanged:
// so the handler may be called again with the same event id, never beside
// itself. Later events of the aggregate are blocked by it, which is what keeps
// them in order while aggregates run side by side.

// effects runs the external effects of one consumer.
type effects struct {
	c     *Consumer
	stop  context.Context // of Run: once it is over, no handler is called any more
	ctx   context.Context // of the handlers: outlives stop by the drain time
	most  int             // bounds pending
	least int             // room that the next batch waits for

	mu       sync.Mutex
	pending  map[string]*effect // by event id: started by a batch, result not yet stored
	queue    []*effect          // those that no worker has taken yet
	workers  int                // goroutines that call handlers, at most Concurrency
	detached int                // left their workers without a stored result, at most Concurrency
	results  []*effect          // ended, and not yet in a transaction
	storing  bool               // a goroutine stores results
	ended    chan struct{}      // closed and replaced when effects end
}

// effect is one event on its way through its handler.
type effect struct {
	item
	generation int64         // of the consumer when it was started
	durable    int64         // position that must be on disk first, the same for all of a batch
	since      time.Time     // when its handler was called, zero before
	leave      func()        // releases its part of trial
	detached   bool          // it counts in effects.detached
	failure    *failure      // how the handler ended; nil: it succeeded
	err        error         // why the result is not stored
	over       chan struct{} // closed when nothing of it is left to do; nil if nothing waits for that
}

// waitingPerSlot bounds the rows in state running that only wait for a slot:
// enough to keep the slots busy, few enough to be called again after a crash.
const waitingPerSlot = 8

func newEffects(stop, ctx context.Context, c *Consumer) *effects {
	n := c.opts.Concurrency
	x := &effects{c: c, stop: stop, ctx: ctx, most: waitingPerSlot * n, least: 1,
		pending: map[string]*effect{}, ended: make(chan struct{})}
	switch {
	case c.opts.Room != nil: // which says that a handler can be called at once
		x.most = n
	case !c.hasApply(): // all workers are busy until then, and small batches cost more per effect
		x.least = x.most / 4
	}
	return x
}

// room is how many more effects may be started.
func (x *effects) room() int {
	x.mu.Lock()
	free := x.most - len(x.pending)
	x.mu.Unlock()
	if x.c.opts.Room != nil && free > 0 {
		free = min(free, x.c.opts.Room()-x.uncalled())
	}
	return free
}

// hasRoom reports whether there is enough room to begin a batch for.
func (x *effects) hasRoom() bool { return x.room() >= x.least }

// uncalled is how many effects were started whose handlers have not been called yet.
func (x *effects) uncalled() (n int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, e := range x.pending {
		if e.since.IsZero() {
			n++
		}
	}
	return n
}

// start has an effect run as soon as a worker is free.
func (x *effects) start(it item) {
	e := &effect{item: it, generation: x.c.generation.Load(), durable: max(it.Position, x.c.state.position)}
	if e.alone {
		e.leave = func() { trial.Release(everything) } // if it never begins
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.pending[e.EventID] = e
	x.queue = append(x.queue, e)
	if x.workers < x.c.opts.Concurrency {
		x.workers++
		go x.work()
	}
}

// work runs effects until none waits. They share its goroutine, whose stack has grown to
// what a handler needs.
func (x *effects) work() {
	var e *effect
	defer func() {
		if e != nil { // its handler has ended the goroutine
			x.finish(e)
			go x.work()
		}
	}()
	for e = x.next(); e != nil; e = x.next() {
		if x.run(e) {
			x.finish(e)
		} else {
			x.end(e)
		}
	}
}

// next returns the effect that has waited the longest. With nil the worker must end.
func (x *effects) next() *effect {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.queue) == 0 {
		x.workers--
		return nil
	}
	e := x.queue[0]
	x.queue[0] = nil
	x.queue = x.queue[1:]
	return e
}

// run calls an effect's handler, and reports whether there is a result to store.
func (x *effects) run(e *effect) bool {
	// The world must not hear of an event that a power cut may take back.
	if x.c.db.Durable(e.durable) != nil {
		return false // it stays running; the store has failed for good
	}
	switch {
	case x.stop.Err() != nil: // it stays running, and is due at the next start
		return false
	case x.c.held() || x.c.generation.Load() != e.generation:
		x.putBack(e)
		return false
	case !x.begin(e):
		return false
	}
	x.call(e)
	return true
}

// begin returns when the effect may begin: not while another suspect runs alone. It reports
// false when the consumer stops first. When the effect is over, or has taken
// parked.TrialTime, others no longer mind it.
func (x *effects) begin(e *effect) bool {
	part := int64(everything) // runSuspect has acquired it
	if !e.alone {
		part = 1
		if trial.Acquire(x.stop, part) != nil {
			return false
		}
	}
	timer := time.AfterFunc(parked.TrialTime, func() {
		if e.alone {
			x.outlived(e)
		}
		trial.Release(part)
	})
	e.leave = func() {
		if timer.Stop() {
			trial.Release(part)
		}
	}
	x.mu.Lock()
	e.since = time.Now()
	x.mu.Unlock()
	return true
}

// outlived notes that a suspect did not end the process within parked.TrialTime: from then
// on no death counts against it.
func (x *effects) outlived(e *effect) {
	err := x.c.db.UpdateLazy(x.ctx, func(tx *store.Tx) error { return x.c.queue.NotAlone(x.ctx, tx, e.EventID) })
	if err != nil && x.ctx.Err() == nil {
		x.c.opts.Logger.Warn("not noted that a suspect outlived its trial", "consumer", x.c.opts.Name, "event", e.EventID, "error", err)
	}
}

// end forgets effects and makes room for the next.
func (x *effects) end(all ...*effect) {
	for _, e := range all {
		if e.leave != nil {
			e.leave()
		}
	}
	x.mu.Lock()
	for _, e := range all {
		if e.detached {
			x.detached--
		}
		if x.pending[e.EventID] == e { // else it has been started again since its result was stored
			delete(x.pending, e.EventID)
		}
	}
	close(x.ended)
	x.ended = make(chan struct{})
	x.mu.Unlock()
	for _, e := range all {
		if e.over != nil {
			close(e.over)
		}
	}
	x.c.nudge()
}

// call runs the handler, which may end the goroutine.
func (x *effects) call(e *effect) {
	c := x.c
	ctx, cancel := context.WithTimeout(x.ctx, c.opts.HandlerTimeout)
	late := time.AfterFunc(c.opts.HandlerTimeout, func() { c.warnLate(&busy{e.Type, e.EventID, time.Now()}) })
	start := time.Now()
	ctx, span := c.span(ctx, observe.Do, &e.item, start)
	c.invoke(ctx, nil, &e.item, func(f *failure) {
		e.failure = f
		late.Stop()
		cancel()
		c.handlers.Observe(int64(time.Since(start)))
		c.endSpan(span, &e.item, f, x.ctx.Err() != nil)
	})
}

// putBack makes an effect due that must not begin now: the consumer has been
// paused since, by a person or by itself. If that fails, orphans finds it.
func (x *effects) putBack(e *effect) {
	ctx := context.WithoutCancel(x.ctx)
	err := x.c.db.Update(ctx, func(tx *store.Tx) error {
		if mine, err := x.c.running(ctx, tx, e); err != nil || !mine[e.EventID] {
			return err
		}
		return x.c.queue.PutBack(ctx, tx, e.EventID, "")
	})
	if err != nil {
		x.c.opts.Logger.Warn("external effect not put back, trying again", "consumer", x.c.opts.Name, "event", e.EventID, "error", err)
	}
}

// orphans makes running rows due that no effect belongs to: the batch that
// wrote them was committed although it reported an error. Only the consumer's
// own goroutine starts effects, so none begins meanwhile.
func (x *effects) orphans(ctx context.Context) error {
	ids, err := store.All(ctx, x.c.db.Reader(), func(rows *sql.Rows, id *string) error { return rows.Scan(id) },
		`SELECT event_id FROM outlog_parked WHERE consumer = ? AND state = 'running'`, x.c.opts.Name)
	x.mu.Lock()
	ids = slices.DeleteFunc(ids, func(id string) bool { return x.pending[id] != nil || slices.Contains(x.c.marked, id) })
	x.mu.Unlock()
	if err != nil || len(ids) == 0 {
		return err
	}
	return x.c.db.Update(ctx, func(tx *store.Tx) error {
		for _, id := range ids {
			if err := x.c.queue.PutBack(ctx, tx, id, ""); err != nil {
				return err
			}
		}
		return nil
	})
}

// idle waits until no effect is under way, at most for d, and reports whether
// that came to be.
func (x *effects) idle(ctx context.Context, d time.Duration) bool {
	late := time.NewTimer(d)
	defer late.Stop()
	for {
		x.mu.Lock()
		n, ended := len(x.pending), x.ended
		x.mu.Unlock()
		if n == 0 {
			return true
		}
		select {
		case <-ended:
		case <-ctx.Done():
			return false
		case <-late.C:
			return false
		}
	}
}

// drain waits for the effects under way, at most for the drain time, and then
// cuts them off.
func (x *effects) drain(cut context.CancelFunc) {
	o := &x.c.opts
	x.mu.Lock()
	waiting := x.queue
	x.queue = nil
	x.mu.Unlock()
	x.end(waiting...) // they stay running, and are due at the next start
	if x.idle(context.Background(), o.DrainTimeout) {
		return
	}
	o.Logger.Warn("external effects did not end in time; they are cut off and called again at the next start", "consumer", o.Name, "events", x.names())
	cut()
	if !x.idle(context.Background(), o.DrainTimeout) {
		o.Logger.Error("a handler ignores its context and is left behind", "consumer", o.Name, "events", x.names())
	}
}

// names lists the events whose handlers are at work.
func (x *effects) names() string {
	x.mu.Lock()
	defer x.mu.Unlock()
	var out []string
	for _, e := range x.pending {
		if !e.since.IsZero() {
			out = append(out, e.Type+" "+e.EventID)
		}
	}
	slices.Sort(out)
	return strings.Join(out, ", ")
}

// oldest is the effect whose handler has been at work the longest, nil if none
// is.
func (x *effects) oldest() *busy {
	x.mu.Lock()
	defer x.mu.Unlock()
	var b *busy
	for _, e := range x.pending {
		if !e.since.IsZero() && (b == nil || e.since.Before(b.since)) {
			b = &busy{e.Type, e.EventID, e.since}
		}
	}
	return b
}
