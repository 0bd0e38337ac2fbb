package retention

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

const (
	// every is the pause between two rounds of a running node, or a sixth of the retention if that is shorter.
	every = time.Minute
	// fileEvents are worth an archive file; fewer wait, but not longer than
	// fileWithin.
	fileEvents = 10_000
	fileWithin = time.Hour
	// step is by how much the clock must be set for age to count no more, and
	// distrust for how long: time to see that events would go too early.
	step     = time.Hour
	distrust = time.Hour
	// catchUp is the time to the first round if the last process lived too briefly for one. Otherwise
	// that round waits like any other, so that a machine that has just started can set its clock.
	catchUp = time.Second
	// roundBytes is how much of the file a round erases. An SD card reads that in about a second.
	roundBytes = 16 << 20
)

// LoopOptions says which rows a running node keeps.
type LoopOptions struct {
	Options                   // a zero Rule: every event
	InboxWindow int64         // positions below a consumer's cursor whose inbox rows stay; negative: all
	HistoryAge  time.Duration // of failed attempts; negative: for ever
	Forget      time.Duration // age of the records of pruned events; 0: for ever
	// Narrow reports whether the disk budget is nearly used up. Younger records are then forgotten too.
	Narrow func(context.Context) bool
	Logger *slog.Logger
}

// Loop prunes a node's log, its records and its consumers' inboxes as they grow.
type Loop struct {
	db     *store.DB
	log    *outbox.Log
	opts   LoopOptions
	memory memory

	schedule
	stored  schedule // as its file has it
	eraser  eraser
	commits <-chan struct{}

	clock   clock
	trouble retry.Outage
	blocker atomic.Pointer[Blocker]
	hasRun  atomic.Bool

	forgotten mark // up to here
}

// NewLoop returns the loop of a node. It does no I/O.
func NewLoop(db *store.DB, log *outbox.Log, o LoopOptions) *Loop {
	l := &Loop{db: db, log: log, opts: o, memory: memory{mostKept: 20 * chunkRows}}
	l.eraser = eraser{db: db, pace: &l.memory.pace, dirty: true}
	return l
}

// Run prunes every minute until ctx ends, and at each request of WithRequests. It logs a failure and
// tries again. It writes nothing when nothing has changed or expired.
func (l *Loop) Run(ctx context.Context) {
	commits, stop := l.db.SubscribeAll()
	defer stop()
	l.commits = commits
	l.clock = clock{wall: l.db.Now(), steady: time.Now()}
	l.loadSchedule()
	requests := requestsOf(ctx)
	var early <-chan time.Time
	if l.Brief && requests == nil {
		early = time.After(catchUp)
	}
	l.Brief = true
	l.saveSchedule()

	between := min(every, cmp.Or(l.opts.OlderThan/6, every))
	regular := time.NewTimer(between)
	defer regular.Stop()
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-early:
			l.round(ctx, roundBytes)
		case <-regular.C:
			began := time.Now()
			l.round(ctx, roundBytes)
			l.memory.noteRound(time.Since(began), between)
			l.Brief = l.Brief && ctx.Err() != nil
			regular.Reset(between)
		case done := <-requests:
			missed := max(1, int64(time.Since(l.ErasedAt)/every))
			l.memory.hurry()
			l.round(ctx, missed*roundBytes)
			close(done)
		}
		l.saveSchedule()
	}
}

// round does all periodic work once, and erases up to so many bytes of the file.
func (l *Loop) round(ctx context.Context, erasedBytes int64) {
	err := errors.Join(l.events(ctx), l.records(ctx), l.inboxes(ctx), l.history(ctx), l.erase(ctx, erasedBytes))
	l.trouble.Report(ctx, l.opts.Logger, err, "pruning is blocked", "pruning resumed")
	l.hasRun.Store(true)
}

// HasRun reports whether a round has ended, so that Trouble knows how pruning is. Safe from any goroutine.
func (l *Loop) HasRun() bool { return l.hasRun.Load() }

// erase continues the erasure. It spares a Go program that neither prunes nor forgets, because the
// file is then mostly that program's own, and keeps all its events anyway.
func (l *Loop) erase(ctx context.Context, bytes int64) error {
	if l.opts.Rule == (Rule{}) && l.opts.Forget == 0 {
		imports, err := parked.HasTable(ctx, private.Reader(l.db), "intake_sources")
		if err != nil {
			return err
		}
		if !imports {
			return nil
		}
	}
	select {
	case <-l.commits:
		l.eraser.dirty = true
	default:
	}
	if !l.eraser.pending() {
		return nil
	}
	l.ErasedAt = time.Now()
	return l.eraser.advance(ctx, bytes)
}

// Trouble returns since when pruning fails, and why; the zero time while it works. An event
// that has a holder does not count as a failure; see outbox.Holders. Safe from any goroutine.
func (l *Loop) Trouble() (since time.Time, reason string) { return l.trouble.Status() }

func (l *Loop) events(ctx context.Context) error {
	o := l.opts.Options
	if by, stepped := l.clock.stepped(l.db.Now()); stepped {
		l.opts.Logger.Warn("the clock was set; no event is pruned for its age until it has been steady for an hour", "by", by.Round(time.Second))
	}
	if l.clock.distrusted() {
		o.OlderThan = 0
	}
	if o.Rule == (Rule{}) {
		return nil
	}
	if time.Since(l.FiledAt) < fileWithin {
		o.MinArchive = fileEvents
	}
	r, err := prune(ctx, l.db, l.log, o, &l.memory)
	if isLogFull(err) && UseReserve(l.db.Path(), l.opts.Logger) {
		l.memory.hurry()
		r, err = prune(ctx, l.db, l.log, o, &l.memory)
	}
	l.noteHolder(r.Holders)
	if len(r.Files) > 0 {
		l.FiledAt = time.Now()
	}
	if r.Events > 0 {
		l.opts.Logger.Info("events pruned", "events", r.Events, "bytes", r.Bytes, "through", r.Through, "archived", len(r.Files))
	}
	return err
}

// Blocker is a holder that keeps expired events in the log, and has not moved since a time.
type Blocker struct {
	outbox.Holder
	Since time.Time
}

// Explain returns the cause as the end of a sentence, and what to do about it.
func (h *Blocker) Explain() (why, advice string) {
	switch h.Kind {
	case "consumer":
		return h.Name + " has not received them", fmt.Sprintf("`outlog resume %[1]s` if it is paused, or start its worker; if it is gone for good, `outlog targets remove %[1]s` forgets it", human.ShellQuote(h.Name))
	case "parked":
		return h.String(), "`outlog deliveries` shows why it has failed"
	case KindUnoffered:
		return h.String(), UnofferedAdvice
	}
	return h.String(), "they are deleted when the relay has continued"
}

// Blocker returns what has kept expired events for a minute, or nil. Safe from any goroutine.
func (l *Loop) Blocker() *Blocker {
	if h := l.blocker.Load(); h != nil && time.Since(h.Since) >= every {
		return h
	}
	return nil
}

func (l *Loop) noteHolder(blocking []outbox.Holder) {
	switch before := l.blocker.Load(); {
	case len(blocking) == 0 || blocking[0].Kind == "stream": // that ends within a minute
		l.blocker.Store(nil)
	case before == nil || before.Holder != blocking[0]:
		l.blocker.Store(&Blocker{blocking[0], time.Now()})
	}
}

// sweeps is how often the records are read within the time for which they are kept.
const sweeps = 16

// records forgets the old records. While the disk budget is narrow, it repeats that for a quarter of the age.
func (l *Loop) records(ctx context.Context) error {
	age, now := l.opts.Forget, l.db.Now()
	if age == 0 || l.clock.distrusted() {
		return nil
	}
	if now.Sub(l.ForgotAt).Abs() >= age/sweeps {
		if err := l.forget(ctx, now, age); err != nil {
			return err
		}
		l.ForgotAt = now
	}
	for age >= time.Second && l.opts.Narrow != nil && l.opts.Narrow(ctx) {
		age /= 4
		if err := l.forget(ctx, now, age); err != nil {
			return err
		}
	}
	return nil
}

// forget deletes the records that have an age. For an age below Forget, it does nothing unless a
// further event has reached that age.
func (l *Loop) forget(ctx context.Context, now time.Time, age time.Duration) error {
	m, err := markBefore(ctx, private.Reader(l.db), now.Add(-age))
	if err != nil {
		return err
	}
	if age < l.opts.Forget && m.through <= l.forgotten.through {
		return nil
	}
	n, err := forget(ctx, l.db, m, now.Add(-l.opts.Forget), &l.memory.pace)
	if err == nil {
		l.forgotten = m
	}
	switch {
	case n > 0 && age < l.opts.Forget:
		l.opts.Logger.Warn("records forgotten early, because the disk budget is nearly used up", "records", n, "older_than", age.Round(time.Second))
	case n > 0:
		l.opts.Logger.Info("records forgotten", "records", n, "through", m.through)
	}
	return err
}

// inboxes removes the inbox rows of all consumers that are out of the window.
func (l *Loop) inboxes(ctx context.Context) error {
	if l.opts.InboxWindow < 0 {
		return nil
	}
	names, err := consumerstate.Names(ctx, private.Reader(l.db))
	for _, name := range names {
		if err == nil {
			err = l.memory.repeat(ctx, func() (bool, error) { return consumerstate.TrimInbox(ctx, l.db, name, l.opts.InboxWindow, chunkRows) })
		}
	}
	return err
}

func (l *Loop) history(ctx context.Context) error {
	if l.opts.HistoryAge < 0 || l.clock.distrusted() {
		return nil
	}
	return l.memory.repeat(ctx, func() (bool, error) { return parked.TrimHistory(ctx, l.db, l.opts.HistoryAge, chunkRows) })
}

// clock notices that the time was set, by comparing it with a clock that cannot
// be. A machine that was asleep looks the same, which does no harm.
type clock struct {
	wall, steady time.Time
	until        time.Time // by the steady clock
}

// stepped reports whether the time was set since the last call, and by how
// much.
func (c *clock) stepped(wall time.Time) (by time.Duration, ok bool) {
	steady := time.Now()
	by = wall.Sub(c.wall) - steady.Sub(c.steady)
	c.wall, c.steady = wall, steady
	if ok = by.Abs() > step; ok {
		c.until = steady.Add(distrust)
	}
	return by, ok
}

func (c *clock) distrusted() bool { return time.Now().Before(c.until) }
