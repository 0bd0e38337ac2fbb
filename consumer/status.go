package consumer

import (
	"time"

	"outlog/internal/base/observe"
	"outlog/internal/engine/dispatch"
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
	Down             bool      // that call returned Outage, or so many returned Throttled that only probes are made
	Running          int       // calls of handlers that are under way
	Throttled        bool      // Options.Rate, or the pace after Throttled, holds back events that are due

	// Latency is from append until the effect was stored, and Handlers the time
	// spent in handlers, in seconds, of the events of this process.
	Latency, Handlers observe.Snapshot
}

// holdsTooLong is for a handler in a transaction, for which all writers wait.
const holdsTooLong = time.Second

// Status returns the consumer's state. Safe from any goroutine.
func (c *Consumer) Status() Status {
	c.mu.Lock()
	s, d := c.status, c.dispatcher
	s.Paused = c.state.paused
	c.mu.Unlock()
	s.Strays = c.stray.Load()
	s.Latency, s.Handlers = c.latency.Snapshot(), c.handlers.Snapshot()
	s.TroubleSince, s.LastError = c.trouble.Status()
	s.SourceSince, s.SourceError = c.sourceDown.Status()
	s.SourceDown = !s.SourceSince.IsZero()
	r := c.journal.Recent()
	s.PausedSince, s.PausedReason, s.Down = r.Since, r.Reason, r.Down
	s.LastSuccessAt, s.LastFailureAt, s.LastFailure, s.SameFailureSince = r.SucceededAt, r.FailedAt, r.Failure, r.SameSince
	b, within := c.busy.Load(), holdsTooLong
	if b != nil {
		s.Running++
	}
	if d != nil {
		oldest, calls := c.effects.oldest()
		if b == nil {
			b, within = oldest, c.opts.HandlerTimeout
		}
		s.Running += calls
		s.Throttled, s.NoRoom = d.Limits().Rate, d.Limits().Room
		if s.TroubleSince.IsZero() {
			s.TroubleSince, s.LastError = d.Trouble()
		}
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
	now := time.Now()
	if p.probe && (p.done > 0 || p.failure != nil) {
		c.pace.Probed(now, p.retried)
	}
	if len(p.applied) > 0 {
		at := c.db.Now()
		c.journal.Succeeded(len(p.applied), parked.Response{At: at, Duration: now.Sub(p.began)}, c.pace.Succeed(dispatch.Now{At: now, Stored: at}, p.began, false))
	}
	stored := dispatch.Progress{DueAt: p.applied, Parked: p.parked}
	if f := p.failure; f != nil {
		stored.Failed = []*dispatch.Failure{&f.Failure}
		c.pace.Fail(now, &f.Failure)
		c.journal.Failed(&f.Failure, c.db.Now())
	}
	c.paced()
	c.learn(stored)
	c.setState(p.state)
}

// paced reports the pace of the Apply handlers, for which only probes have a gap.
func (c *Consumer) paced() {
	var s dispatch.PaceState
	if c.pace.Probing() {
		s = c.pace.State()
	}
	c.journal.Paced(dispatch.Transactions, s)
}

// dispatched takes over what the dispatcher has stored. It runs on the dispatcher's goroutine.
func (c *Consumer) dispatched(p dispatch.Progress) {
	if c.routes.hasApply {
		c.nudge()
	} else {
		c.mu.Lock()
		c.moveTo(p.Cursor)
		c.mu.Unlock()
	}
	c.learn(p)
}

// moveTo notes the cursor. The caller holds c.mu.
func (c *Consumer) moveTo(position int64) {
	if position != c.status.Position {
		c.status.Position, c.status.MovedAt = position, time.Now()
	}
}

// learn counts results that are stored. Safe from any goroutine.
func (c *Consumer) learn(p dispatch.Progress) {
	now := c.db.Now().UnixMicro()
	for _, at := range p.DueAt {
		c.latency.Observe((now - at) * int64(time.Microsecond))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s := &c.status
	s.Applied += int64(len(p.DueAt))
	s.Parked += int64(p.Parked)
	for _, f := range p.Failed {
		if f.IsOutage() {
			s.Outages++
		} else if f.Counts() {
			s.Failed++
		}
	}
	if len(p.DueAt)+p.Skipped > 0 {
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
	if restarted || s.nudgedAt != c.state.nudgedAt {
		c.pace.Release()
		c.paced()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if restarted {
		c.status.ActiveSince = time.Now()
	}
	if c.routes.hasApply {
		c.moveTo(s.position)
	}
	if s.paused != c.state.paused || c.status.MovedAt.IsZero() {
		c.status.MovedAt = time.Now()
	}
	c.state = s
	c.signal()
}
