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
	// maxRoundInterval is the usual pause between two rounds of a running node. Run uses a sixth
	// of the retention instead if that is shorter.
	every = time.Minute

	// Expired events wait for an archive file until there are minEventsPerArchiveFile of them, or
	// until maxArchiveWait has passed since the last file.
	fileEvents = 10_000
	fileWithin = time.Hour

	// After the clock has jumped by more than maxClockJump, nothing expires by age for
	// clockSettleTime. That gives an operator time to notice a wrong clock before events are lost.
	step     = time.Hour
	distrust = time.Hour

	// earlyRoundDelay is the time until the first round if the previous process exited before it
	// had a regular round. Otherwise the first round waits for the whole interval, so that a
	// machine that has just booted can set its clock.
	catchUp = time.Second

	// eraseBytesPerRound is about as much as an SD card reads in a second.
	roundBytes = 16 << 20
)

// LoopOptions configures the retention of a running node.
type LoopOptions struct {
	// Options selects the events to prune. With a zero Rule, all events are kept.
	Options

	// InboxWindow is the number of positions below a consumer's cursor whose inbox rows are kept.
	// If it is negative, all rows are kept.
	InboxWindow int64

	// HistoryAge is how long failed attempts are kept. If it is negative, they are kept for ever.
	HistoryAge time.Duration

	// ForgetAfter is the age at which the records of pruned events are deleted. If it is zero,
	// they are kept for ever.
	Forget time.Duration

	// IsBudgetLow reports whether the disk budget is nearly used up. Records are then forgotten
	// before they reach ForgetAfter.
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
	stored  schedule
	eraser  eraser
	commits <-chan struct{}

	clock   clock
	trouble retry.Outage
	blocker atomic.Pointer[Blocker]
	hasRun  atomic.Bool

	forgotten mark
}

// NewLoop returns the loop of a node. It does no I/O.
func NewLoop(db *store.DB, log *outbox.Log, o LoopOptions) *Loop {
	l := &Loop{
		db:     db,
		log:    log,
		opts:   o,
		memory: memory{mostKept: 20 * chunkRows},
	}
	l.eraser = eraser{db: db, pace: &l.memory.pace, dirty: true}
	return l
}

// Run does a round of pruning every minute, and on request (see WithRoundRequests), until ctx ends.
// It logs a failure and tries again in the next round. It writes nothing while nothing has changed
// or expired.
func (l *Loop) Run(ctx context.Context) {
	commits, stop := l.db.SubscribeAll()
	defer stop()
	l.commits = commits
	l.clock = clock{wall: l.db.Now(), steady: time.Now()}
	l.loadSchedule()

	// If every process exited before its first regular round, the log would never be pruned.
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
			if ctx.Err() == nil {
				l.Brief = false
			}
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

// runRound does all periodic work once, and erases up to eraseBytes of the file. A step that fails
// does not prevent the others.
func (l *Loop) round(ctx context.Context, erasedBytes int64) {
	err := errors.Join(
		l.events(ctx),
		l.records(ctx),
		l.inboxes(ctx),
		l.history(ctx),
		l.erase(ctx, erasedBytes),
	)
	l.trouble.Report(ctx, l.opts.Logger, err, "pruning is blocked", "pruning resumed")
	l.hasRun.Store(true)
}

// HasRun reports whether a round has ended. Until then, Outage cannot know whether pruning works.
// It is safe for concurrent use.
func (l *Loop) HasRun() bool { return l.hasRun.Load() }

// erase erases up to budgetBytes more of the file. It does nothing in a Go program that neither
// prunes nor forgets, because that file mostly holds the program's own tables, and keeps all its
// events anyway.
func (l *Loop) erase(ctx context.Context, bytes int64) error {
	keepsEverything := l.opts.Rule == (Rule{}) && l.opts.Forget == 0
	if keepsEverything {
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

// Outage returns since when pruning has been failing, and why. The time is zero while it works. A
// holder that keeps expired events is not a failure; see Blocker. It is safe for concurrent use.
func (l *Loop) Trouble() (since time.Time, reason string) { return l.trouble.Status() }

// pruneEvents archives and deletes the expired events. On a full disk it frees the reserve file and
// tries once more.
func (l *Loop) events(ctx context.Context) error {
	o := l.opts.Options
	if by, stepped := l.clock.stepped(l.db.Now()); stepped {
		l.opts.Logger.Warn("the clock was set; no event is pruned for its age until it has been steady for an hour",
			"by", by.Round(time.Second))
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
		l.opts.Logger.Info("events pruned",
			"events", r.Events, "bytes", r.Bytes, "through", r.Through, "archived", len(r.Files))
	}
	return err
}

// Blocker is a holder that keeps expired events in the log, and makes no progress.
type Blocker struct {
	outbox.Holder
	Since time.Time
}

// Explain returns why the events are kept, as a clause that can follow "because", and what to do.
func (h *Blocker) Explain() (why, advice string) {
	switch h.Kind {
	case "consumer":
		advice = fmt.Sprintf("`outlog resume %[1]s` if it is paused, or start its worker; "+
			"if it is gone for good, `outlog targets remove %[1]s` forgets it", human.ShellQuote(h.Name))
		return h.Name + " has not received them", advice
	case "parked":
		return h.String(), "`outlog deliveries` shows why it has failed"
	case KindUnoffered:
		return h.String(), UnofferedAdvice
	}
	return h.String(), "they are deleted once the relay has published them"
}

// Blocker returns the holder that has blocked pruning for at least a minute, or nil. It is safe for
// concurrent use.
func (l *Loop) Blocker() *Blocker {
	if h := l.blocker.Load(); h != nil && time.Since(h.Since) >= every {
		return h
	}
	return nil
}

// updateBlocker records the first of a round's holders. Blocker.Since is kept as long as the same
// holder stays at the same position.
func (l *Loop) noteHolder(blocking []outbox.Holder) {
	// The stream is no blocker, because it holds a published event for only a minute.
	if len(blocking) == 0 || blocking[0].Kind == "stream" {
		l.blocker.Store(nil)
		return
	}

	previous := l.blocker.Load()
	if previous == nil || previous.Holder != blocking[0] {
		l.blocker.Store(&Blocker{Holder: blocking[0], Since: time.Now()})
	}
}

// sweepsPerForgetPeriod is how often the record tables are scanned within ForgetAfter.
const sweeps = 16

// forgetOldRecords forgets the expired records if a sweep is due. While the disk budget is low, it
// then forgets younger and younger records, dividing the age by four each time.
func (l *Loop) records(ctx context.Context) error {
	age, now := l.opts.Forget, l.db.Now()
	if age == 0 || l.clock.distrusted() {
		return nil
	}

	isSweepDue := now.Sub(l.ForgotAt).Abs() >= age/sweeps
	if isSweepDue {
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

// forgetOlderThan deletes the records that are older than age. If age is less than ForgetAfter, it
// skips the sweep unless further events have reached that age since the last one.
func (l *Loop) forget(ctx context.Context, now time.Time, age time.Duration) error {
	m, err := markBefore(ctx, private.Reader(l.db), now.Add(-age))
	if err != nil {
		return err
	}
	isEarly := age < l.opts.Forget
	if isEarly && m.through <= l.forgotten.through {
		return nil
	}

	// The count is logged even after an error, because those records are gone.
	count, err := forget(ctx, l.db, m, now.Add(-l.opts.Forget), &l.memory.pace)
	switch {
	case count > 0 && isEarly:
		l.opts.Logger.Warn("records forgotten early, because the disk budget is nearly used up",
			"records", count, "older_than", age.Round(time.Second))
	case count > 0:
		l.opts.Logger.Info("records forgotten", "records", count, "through", m.through)
	}
	if err != nil {
		return err
	}

	l.forgotten = m
	return nil
}

// trimInboxes deletes each consumer's inbox rows that are more than InboxWindow below its cursor.
func (l *Loop) inboxes(ctx context.Context) error {
	if l.opts.InboxWindow < 0 {
		return nil
	}
	names, err := consumerstate.Names(ctx, private.Reader(l.db))
	if err != nil {
		return err
	}

	for _, name := range names {
		err := l.memory.repeat(ctx, func() (bool, error) {
			return consumerstate.TrimInbox(ctx, l.db, name, l.opts.InboxWindow, chunkRows)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (l *Loop) history(ctx context.Context) error {
	if l.opts.HistoryAge < 0 || l.clock.distrusted() {
		return nil
	}
	return l.memory.repeat(ctx, func() (bool, error) {
		return parked.TrimHistory(ctx, l.db, l.opts.HistoryAge, chunkRows)
	})
}

// clockJumpDetector notices that the wall clock was set, by comparing it with the monotonic clock.
// A machine that was suspended looks the same, which does no harm.
type clock struct {
	wall, steady time.Time
	until        time.Time // It is compared by the monotonic clock.
}

// detectJump returns how far the wall clock was moved since the last call, and whether that exceeds
// maxClockJump.
func (c *clock) stepped(wall time.Time) (by time.Duration, ok bool) {
	steady := time.Now()
	by = wall.Sub(c.wall) - steady.Sub(c.steady)
	c.wall, c.steady = wall, steady

	ok = by.Abs() > step
	if ok {
		c.until = steady.Add(distrust)
	}
	return by, ok
}

func (c *clock) distrusted() bool { return time.Now().Before(c.until) }
