package consumer

import (
	"context"
	"database/sql"
	"errors"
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
	stop  context.Context    // of Run: once it is over, no handler is called any more
	ctx   context.Context    // of the handlers: outlives stop by the drain time
	cut   context.CancelFunc // ends ctx
	most  int                // bounds pending
	least int                // room that the next batch waits for

	calls     pool          // calls handlers, Concurrency at once
	successes pool          // stores successes, many in one transaction
	unstored  chan struct{} // capacity Concurrency: one value for each success that has left its worker and is not stored

	mu sync.Mutex
	// pending are started by a batch, and have not ended. An event may be there twice: it
	// can be started again as soon as its failure is stored.
	pending map[*effect]bool
}

// effect is one event on its way through its handler.
type effect struct {
	item
	generation int64       // of the consumer when it was started
	durable    int64       // position that must be on disk first, the same for all of a batch
	since      time.Time   // when its handler was called, zero before
	part       int64       // what it holds of trial
	trialEnds  *time.Timer // releases part; nil before the call
	failure    *failure    // how the handler ended; nil: it succeeded
}

// waitingPerSlot bounds the rows in state running that only wait for a slot:
// enough to keep the slots busy, few enough to be called again after a crash.
const waitingPerSlot = 8

func newEffects(stop context.Context, c *Consumer) *effects {
	n := c.opts.Concurrency
	x := &effects{c: c, stop: stop, most: waitingPerSlot * n, least: 1, unstored: make(chan struct{}, n), pending: map[*effect]bool{}}
	x.ctx, x.cut = context.WithCancel(context.WithoutCancel(stop))
	x.calls = pool{most: n, each: 1, do: func(one []*effect) { x.run(one[0]) }}
	x.successes = pool{most: 1, each: maxResults, do: x.storeTogether}
	switch {
	case c.opts.Room != nil: // which says that a handler can be called at once
		x.most = n
	case !c.routes.hasApply: // all workers are busy until then, and small batches cost more per effect
		x.least = x.most / 4
	}
	return x
}

// count is how many effects are under way.
func (x *effects) count() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.pending)
}

// room is how many more effects may be started.
func (x *effects) room() int {
	free := x.most - x.count()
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
	for e := range x.pending {
		if e.since.IsZero() {
			n++
		}
	}
	return n
}

// start has an effect run as soon as a worker is free.
func (x *effects) start(it item) {
	e := &effect{item: it, generation: x.c.state.generation, durable: max(it.Position, x.c.state.position)}
	if e.alone {
		e.part = everything // runSuspect has acquired it
	}
	x.mu.Lock()
	x.pending[e] = true
	x.mu.Unlock()
	x.calls.add(e)
}

// run calls an effect's handler, unless it must not begin now.
func (x *effects) run(e *effect) {
	// The world must not hear of an event that a power cut may take back.
	switch err := x.c.db.Durable(e.durable); {
	case err != nil: // it stays running; the store has failed for good
	case x.stop.Err() != nil: // it stays running, and is due at the next start
	case x.c.held(e.generation):
		x.putBack(e)
	case x.begin(e):
		x.call(e)
		return
	}
	x.end(e)
}

// begin returns when the effect may begin: not while another suspect runs alone. It reports
// false when the consumer stops first. When the effect is over, or has taken
// parked.TrialTime, others no longer mind it.
func (x *effects) begin(e *effect) bool {
	if !e.alone {
		if trial.Acquire(x.stop, 1) != nil {
			return false
		}
		e.part = 1
	}
	e.trialEnds = time.AfterFunc(parked.TrialTime, func() {
		if e.alone {
			x.outlived(e)
		}
		trial.Release(e.part)
	})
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
		x.c.opts.Logger.Warn("not noted that a suspect outlived its trial", "event", e.EventID, "error", err)
	}
}

// end forgets effects and makes room for the next.
func (x *effects) end(all ...*effect) {
	x.mu.Lock()
	for _, e := range all {
		if e.trialEnds == nil || e.trialEnds.Stop() {
			trial.Release(e.part)
		}
		delete(x.pending, e)
	}
	x.mu.Unlock()
	x.c.nudge()
}

// call runs the handler, which may end the goroutine, and has its result stored.
func (x *effects) call(e *effect) {
	c := x.c
	ctx, cancel := context.WithTimeout(x.ctx, c.opts.HandlerTimeout)
	late := time.AfterFunc(c.opts.HandlerTimeout, func() { c.warnLate(&busy{e.Record, e.since}) })
	ctx, span := c.span(ctx, observe.Do, &e.item, e.since)
	c.invoke(ctx, nil, &e.item, func(f *failure) {
		e.failure = f
		late.Stop()
		cancel()
		c.handlers.Observe(int64(time.Since(e.since)))
		cut := f != nil && x.ctx.Err() != nil // by the stop: it stays running, and is due at the next start
		if span != nil {
			h := c.handled(span, &e.item, f)
			if cut {
				h.outcome = parked.Running
			}
			h.end(false)
		}
		if cut {
			x.end(e)
		} else {
			x.finish(e)
		}
	})
}

// putBack makes an effect due that must not begin now: the consumer has been
// paused since, by a person or by itself. If that fails, orphans finds it.
func (x *effects) putBack(e *effect) {
	e.failure = &failure{kind: kindOutage} // which counts no attempt
	if err := x.write(e); err != nil && !errors.Is(err, parked.ErrNotRunning) {
		x.c.opts.Logger.Warn("external effect not put back, trying again", "event", e.EventID, "error", err)
	}
}

// orphans makes running rows due that no effect belongs to: the batch that
// wrote them was committed although it reported an error. Only the consumer's
// own goroutine starts effects, so none begins meanwhile.
func (x *effects) orphans(ctx context.Context) error {
	ids, err := store.All(ctx, x.c.db.Reader(), func(rows *sql.Rows, id *string) error { return rows.Scan(id) },
		`SELECT event_id FROM outlog_parked WHERE consumer = ? AND state = 'running'`, x.c.opts.Name)
	known := map[string]bool{}
	x.mu.Lock()
	for e := range x.pending {
		known[e.EventID] = true
	}
	x.mu.Unlock()
	ids = slices.DeleteFunc(ids, func(id string) bool { return known[id] || slices.Contains(x.c.marked, id) })
	if err != nil || len(ids) == 0 {
		return err
	}
	return x.c.db.Update(ctx, func(tx *store.Tx) error {
		for _, id := range ids {
			if err := x.c.queue.PutBack(ctx, tx, id, ""); err != nil && !errors.Is(err, parked.ErrNotRunning) {
				return err
			}
		}
		return nil
	})
}

// idle waits until no effect is under way, at most for the drain time, and reports whether
// that came to be. It takes the loop's nudges, so only the goroutine in Run may call it.
func (x *effects) idle(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, x.c.opts.DrainTimeout)
	defer cancel()
	for x.count() > 0 {
		select {
		case <-x.c.nudged:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// drain waits for the effects under way, at most for the drain time, and then
// cuts them off.
func (x *effects) drain() {
	o := &x.c.opts
	x.end(x.calls.clear()...) // they stay running, and are due at the next start
	if x.idle(context.Background()) {
		return
	}
	o.Logger.Warn("external effects did not end in time; they are cut off and called again at the next start", "events", x.names())
	x.cut()
	if !x.idle(context.Background()) {
		o.Logger.Error("a handler ignores its context and is left behind", "events", x.names())
	}
}

// names lists the events whose handlers are at work.
func (x *effects) names() string {
	x.mu.Lock()
	defer x.mu.Unlock()
	var out []string
	for e := range x.pending {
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
	for e := range x.pending {
		if !e.since.IsZero() && (b == nil || e.since.Before(b.since)) {
			b = &busy{e.Record, e.since}
		}
	}
	return b
}
