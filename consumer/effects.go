package consumer

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/base/observe"
	"outlog/internal/engine/parked"
	"outlog/outbox"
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
	c    *Consumer
	stop context.Context    // of Run: once it is over, no handler is called any more
	ctx  context.Context    // of the handlers: outlives stop by the drain time
	cut  context.CancelFunc // ends ctx
	rate limiter

	calls     pool          // calls handlers, Concurrency at once
	successes pool          // stores successes, many in one transaction
	unstored  chan struct{} // capacity Concurrency: one value for each success that has left its worker and is not stored

	claiming chan struct{} // capacity 1: held from the transaction of successes until the events that it marks are pending
	synced   atomic.Int64  // events up to this position are on disk
	idling   atomic.Bool   // idle waits, so results start no further effects

	mu sync.Mutex
	// pending are started by a batch, and have not ended. An event may be there twice: it
	// can be started again as soon as its failure is stored.
	pending      map[*effect]bool
	inLane       [lanes]int // how many of them are in each lane
	waiting      int        // how many have not been called
	waitingBytes int        // the payloads of those
}

// effect is one event on its way through its handler.
type effect struct {
	item
	of         *Consumer
	followers  []Follower               // that its success has finished too
	generation int64                    // of the consumer when it was started
	durable    int64                    // the cursor when it was started: one sync covers all events up to there
	since      time.Time                // when its handler was called, zero before
	part       int64                    // what it holds of trial
	trialEnds  *time.Timer              // releases part; nil before the call
	failure    *failure                 // how the handler ended; nil: it succeeded
	skipped    bool                     // it succeeded without sending anything; see Response.Skipped
	followed   bool                     // its result has started the next event in its place, and has released nothing else
	whole      *outbox.Record           // the event with its payload, until the handler is called
	response   atomic.Pointer[Response] // what the handler has reported
}

func newEffects(stop context.Context, c *Consumer) *effects {
	n := c.opts.Concurrency
	x := &effects{c: c, stop: stop, unstored: make(chan struct{}, n), claiming: make(chan struct{}, 1), pending: map[*effect]bool{}}
	x.ctx, x.cut = context.WithCancel(context.WithoutCancel(stop))
	x.calls = pool{stop: x.ctx.Done(), wake: make(chan struct{}, n), each: 1, do: func(one []*effect) { x.run(one[0]) }}
	x.successes = pool{stop: x.ctx.Done(), wake: make(chan struct{}, 1), each: maxResults, do: x.storeTogether}
	if c.opts.Rate > 0 {
		x.rate.interval = time.Duration(float64(time.Second) / c.opts.Rate)
	}
	return x
}

// start has an effect run as soon as a worker is free. s is the consumer's row in the
// transaction that marked the event as running. The effect keeps copies of the event, so that it
// holds neither its page nor, once its handler is called, its payload in memory.
func (x *effects) start(it item, s state) {
	e := &effect{item: it, of: x.c, generation: s.generation, durable: max(it.Position, s.position), whole: new(*it.Record)}
	e.Record = new(*it.Record)
	e.Payload = nil
	if e.alone {
		e.part = everything // runSuspect has acquired it
	}
	x.rate.take()
	x.mu.Lock()
	x.pending[e] = true
	x.inLane[e.lane]++
	x.waiting++
	x.waitingBytes += len(e.whole.Payload)
	x.mu.Unlock()
	x.calls.add(e, e.lane)
}

// release takes the payload from an effect, nil if that was done before. The caller holds x.mu.
func (x *effects) release(e *effect) (whole *outbox.Record) {
	if whole, e.whole = e.whole, nil; whole != nil {
		x.waiting--
		x.waitingBytes -= len(whole.Payload)
	}
	return whole
}

// run calls an effect's handler, unless it must not begin now.
func (x *effects) run(e *effect) {
	// The world must not hear of an event that a power cut may take back.
	switch err := x.sync(e); {
	case err != nil: // it stays running; the store has failed for good
	case x.stop.Err() != nil: // it stays running, and is due at the next start
	case x.c.held(e):
		x.putBack(e)
	case x.begin(e):
		x.call(e)
		return
	}
	x.end(e)
}

// sync returns when an effect's event is on disk.
func (x *effects) sync(e *effect) error {
	if e.Position <= x.synced.Load() {
		return nil
	}
	err := x.c.db.Durable(e.durable)
	if err == nil {
		x.synced.Store(e.durable)
	}
	return err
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
	return true
}

// outlived notes that a suspect did not end the process within parked.TrialTime: from then
// on no death counts against it.
func (x *effects) outlived(e *effect) {
	err := x.c.db.UpdateLazy(x.ctx, func(tx *store.Tx) error { return x.c.queue.NotAlone(x.ctx, tx, e.EventID) })
	if err != nil && x.ctx.Err() == nil {
		x.c.opts.Logger.Warn("could not record that the event ran without a crash", "event", e.EventID, "error", err)
	}
}

// end forgets effects and makes room for the next.
func (x *effects) end(all ...*effect) {
	news := false
	x.mu.Lock()
	for _, e := range all {
		news = news || !e.followed
		if e.trialEnds == nil || e.trialEnds.Stop() {
			trial.Release(e.part)
		}
		x.release(e)
		x.inLane[e.lane]--
		delete(x.pending, e)
	}
	news = news || len(x.pending) == 0
	x.mu.Unlock()
	if news {
		x.c.nudge()
	}
}

// call runs the handler, which may end the goroutine, and has its result stored.
func (x *effects) call(e *effect) {
	c := x.c
	x.mu.Lock()
	crowded := x.waitingBytes >= maxWaitingBytes
	whole := x.release(e)
	e.since = time.Now()
	x.mu.Unlock()
	if crowded {
		c.nudge()
	}
	ctx, cancel := context.WithTimeout(context.WithValue(x.ctx, callKey{}, e), c.opts.HandlerTimeout)
	late := time.AfterFunc(c.opts.HandlerTimeout, func() { c.warnLate(&busy{e.Record, e.since}) })
	ctx, span := c.span(ctx, observe.Do, &item{Record: whole, attempts: e.attempts}, e.since)
	c.invoke(ctx, nil, &e.item, whole, func(f *failure) {
		e.failure = f
		late.Stop()
		cancel()
		c.handlers.Observe(int64(time.Since(e.since)))
		cut := f != nil && x.ctx.Err() != nil // by the stop: it stays running, and is due at the next start
		if !cut {
			x.note(e)
		}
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

// note tells the consumer how a call has ended. This precedes storing the result, so that the
// calls that follow already see a back-off.
func (x *effects) note(e *effect) {
	var r Response
	if reported := e.response.Load(); reported != nil {
		r = *reported
	}
	if f := e.failure; f != nil {
		f.attempt, f.began, f.took, f.response = e.attempts+1, e.since, time.Since(e.since), r
		x.c.pause.weigh(f, e.failedAt)
		x.c.failed(f)
		return
	}
	if e.skipped = r.Skipped; e.skipped {
		x.rate.giveBack()
		x.c.pause.skipped(e.since)
		return
	}
	answer := strings.ToValidUTF8(strings.Clone(r.Text[:min(len(r.Text), maxAnswerBytes)]), "\uFFFD")
	kept := parked.Response{EventID: e.EventID, Position: e.Position, Attempt: e.attempts + 1, Status: r.Status, Answer: answer}
	x.c.succeeded(1, e.since, kept, true)
	e.followers = r.Followers
	x.noteFollowers(e, kept)
}

// putBack makes an effect due that must not begin now. If that fails, orphans finds it.
func (x *effects) putBack(e *effect) {
	c, ctx := x.c, context.WithoutCancel(x.ctx)
	err := c.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		if _, err := x.current(ctx, tx, e); err != nil {
			return err
		}
		return c.queue.PutBack(ctx, tx, e.EventID)
	})
	if err != nil && !errors.Is(err, parked.ErrNotRunning) {
		c.opts.Logger.Warn("could not requeue an external effect, trying again", "event", e.EventID, "error", err)
	}
}

// orphans makes running rows due that no effect belongs to: the batch that
// wrote them was committed although it reported an error. Only the consumer's own goroutine and
// the holder of claiming start effects, so none begins meanwhile.
func (x *effects) orphans(ctx context.Context) error {
	select {
	case x.claiming <- struct{}{}:
		defer func() { <-x.claiming }()
	case <-ctx.Done():
		return nil
	}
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
			if err := x.c.queue.PutBack(ctx, tx, id); err != nil && !errors.Is(err, parked.ErrNotRunning) {
				return err
			}
		}
		return nil
	})
}

// idle waits at most for limit until no effect is pending, and reports whether none is. Effects
// that wait for a worker are dropped: their rows stay running, until orphans or the next start
// makes them due. It takes the loop's nudges, so only the goroutine in Run may call it.
func (x *effects) idle(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	x.idling.Store(true)
	defer x.idling.Store(false)
	for x.end(x.calls.clear()...); x.count() > 0; {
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
	if x.idle(context.Background(), o.DrainTimeout) {
		return
	}
	o.Logger.Warn("external effects did not end in time; they are cut off and called again at the next start", "events", x.names())
	x.cut()
	if !x.idle(context.Background(), o.DrainTimeout) {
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

// oldest returns the effect whose handler has been at work the longest, nil if none is, and how
// many handlers have been called.
func (x *effects) oldest() (b *busy, called int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for e := range x.pending {
		if !e.since.IsZero() && (b == nil || e.since.Before(b.since)) {
			b = &busy{e.Record, e.since}
		}
	}
	return b, len(x.pending) - x.waiting
}
