package consumer

import (
	"time"

	"outlog/internal/base/observe"
	"outlog/internal/engine/parked"
)

// What a consumer says of itself, and what it learns from a batch or an effect
// that has ended.

// Status is a consumer's state, for people and metrics.
type Status struct {
	Name         string
	Position     int64     // the cursor
	MovedAt      time.Time // when it changed, an event was applied, or Run began
	Paused       bool      // by a person
	PausedSince  time.Time // by itself, zero if it is not
	PausedReason string
	Applied      int64     // events applied by this process, without those that a handler skipped
	Parked       int64     // events parked by this process
	Failed       int64     // attempts that failed and were counted
	Outages      int64     // those that a handler called an outage, and that were not
	Strays       int64     // deliveries that are not in the log, ignored
	SourceDown   bool      // the stream does not answer; the log is read instead
	SourceSince  time.Time // when that began, zero if it has not
	SourceError  string    // why
	TroubleSince time.Time // of the database, zero if there is none
	LastError    string    // of that trouble
	Handling     string    // type and id of the event in a handler now, the longest there, "" if none
	HandlingFor  time.Duration
	Overdue      bool // that handler has taken longer than it should
	NoRoom       bool // Options.Room keeps the next external effect from beginning

	ActiveSince      time.Time // when Run began, or the consumer was last resumed or reset
	LastSuccessAt    time.Time // when a handler last succeeded, zero if none has
	LastFailureAt    time.Time // when the last call failed; zero if it succeeded or returned Later
	LastFailure      string    // the error of that call
	SameFailureSince time.Time // since when every call has ended with the same first line
	Down             bool      // that call returned Outage, or a full round of calls returned Throttled
	Running          int       // calls of handlers that are under way
	Throttled        bool      // Options.Rate holds back events that are due

	// Latency is from append until the effect was stored, and Handlers the time
	// spent in handlers, in seconds, of the events of this process.
	Latency, Handlers observe.Snapshot
}

// holdsTooLong is for a handler in a transaction, for which all writers wait.
const holdsTooLong = time.Second

// Status returns the consumer's state. Safe from any goroutine.
func (c *Consumer) Status() Status {
	c.mu.Lock()
	s, x := c.status, c.effects
	s.Position, s.Paused = c.state.position, c.state.paused
	c.mu.Unlock()
	s.Strays = c.stray.Load()
	s.Latency, s.Handlers = c.latency.Snapshot(), c.handlers.Snapshot()
	s.PausedSince, s.PausedReason = c.pause.outage.Status()
	s.TroubleSince, s.LastError = c.trouble.Status()
	s.SourceSince, s.SourceError = c.sourceDown.Status()
	s.SourceDown = !s.SourceSince.IsZero()
	_, throttled := c.pause.nextProbe()
	c.journal.describe(&s, throttled)
	b, within := c.busy.Load(), holdsTooLong
	if b != nil {
		s.Running++
	}
	if x != nil {
		oldest, called := x.oldest()
		if b == nil {
			b, within = oldest, c.opts.HandlerTimeout
		}
		s.Running += called
		s.Throttled = x.rate.left() > -rateSlack && x.rate.interval > 0
	}
	if b != nil {
		s.Handling, s.HandlingFor = b.String(), time.Since(b.since)
		s.Overdue = s.HandlingFor > within
	}
	return s
}

// committed takes over what a batch did.
func (c *Consumer) committed(p progress) {
	c.nextDue = p.nextDue
	// A parked event that failed has ended its batch. It is the log's turn then, or events
	// that fail faster than they can be tried would be all there is.
	c.logsTurn = p.again
	if n := len(p.effects); n > 0 || p.rows > 0 {
		c.logsSlot = n > 0 && !p.effects[n-1].fresh
	}
	c.passed, c.full = max(0, p.rows-len(p.effects)), p.full
	if p.probe && (p.done > 0 || p.failure != nil) {
		c.pause.probed(p.retried)
	}
	if len(p.applied) > 0 {
		c.succeeded(len(p.applied), p.began, parked.Response{}, false)
	}
	if p.failure != nil {
		c.failed(p.failure)
	}
	c.learn(p)
	c.setState(p.state)
	for _, it := range p.effects {
		c.effects.start(it, c.state)
	}
}

// succeeded notes calls that began at a time and have just succeeded. After an outage it has the
// events woken that waited for its end. Safe from any goroutine.
func (c *Consumer) succeeded(calls int, began time.Time, last parked.Response, external bool) {
	last.At, last.Duration = c.db.Now(), time.Since(began)
	recovered := c.pause.success(began, last.At.Add(-last.Duration))
	since := c.journal.succeeded(calls, last, external)
	if !since.IsZero() && (recovered || last.At.Sub(since) >= longOutage) {
		c.recovered.CompareAndSwap(nil, new(since))
		c.nudge()
	}
}

// failed notes a call that has just failed, and was weighed. Safe from any goroutine.
func (c *Consumer) failed(f *failure) {
	c.pause.failure(f)
	c.journal.failed(f, c.db.Now())
}

// learn counts results that are stored. Safe from any goroutine.
func (c *Consumer) learn(p progress) {
	now := c.db.Now().UnixMicro()
	for _, at := range p.applied {
		c.latency.Observe((now - at) * int64(time.Microsecond))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &c.status
	s.Applied += int64(len(p.applied))
	s.Parked += int64(p.parked)
	switch f := p.failure; {
	case f == nil:
	case !f.parks():
		s.Outages++
	case f.counts():
		s.Failed++
	}
	if len(p.applied) > 0 || p.skipped {
		s.MovedAt = time.Now()
	}
	c.signal()
}

// signal wakes the callers of WaitApplied. The caller holds c.mu.
func (c *Consumer) signal() {
	close(c.moved)
	c.moved = make(chan struct{})
}

// inTrouble notes a failed batch, logs the first of a series, and returns how
// long to wait.
func (c *Consumer) inTrouble(err error) time.Duration {
	if c.trouble.Fail(err) {
		c.opts.Logger.Warn("consumer is blocked by the database", "position", c.state.position, "error", err)
	}
	return c.trouble.Delay(5*time.Millisecond, time.Second) + time.Millisecond
}

// setState takes over the consumer's row, and ends trouble of the database.
func (c *Consumer) setState(s state) {
	if after, was := c.trouble.End(); was {
		c.opts.Logger.Info("consumer resumed", "held_up_for", after)
	}
	restarted := s.generation != c.state.generation || c.state.paused && !s.paused
	if (restarted || s.nudgedAt != c.state.nudgedAt) && c.pause.on() {
		c.pause.release()
		c.journal.rescheduled()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if restarted {
		c.status.ActiveSince = time.Now()
	}
	if s.position != c.state.position || s.paused != c.state.paused || c.status.MovedAt.IsZero() {
		c.status.MovedAt = time.Now()
	}
	c.state = s
	c.status.NoRoom = c.full && c.opts.Room != nil
	c.signal()
}
