package retention

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"outlog/consumer"
	"outlog/internal/base/retry"
	"outlog/outbox"
	"outlog/store"
)

const (
	// every is the pause between two rounds of a running node.
	every = time.Minute
	// fileEvents are worth an archive file; fewer wait, but not longer than
	// fileWithin.
	fileEvents = 10_000
	fileWithin = time.Hour
	// step is by how much the clock must be set for age to count no more, and
	// distrust for how long: time to see that events would go too early.
	step     = time.Hour
	distrust = time.Hour
)

// LoopOptions says which rows a running node keeps.
type LoopOptions struct {
	Options                   // a zero Rule: every event
	InboxWindow int64         // positions below a consumer's cursor whose inbox rows stay; negative: all
	HistoryAge  time.Duration // of failed attempts; negative: for ever
	Logger      *slog.Logger
}

// Loop prunes a node's log and its consumers' inboxes as they grow.
type Loop struct {
	db    *store.DB
	log   *outbox.Log
	opts  LoopOptions
	sizer sizer

	clock   clock
	filed   time.Time // when an archive file was last written, or the loop began
	trouble retry.Outage
}

// NewLoop returns the loop of a node. It does no I/O.
func NewLoop(db *store.DB, log *outbox.Log, o LoopOptions) *Loop {
	return &Loop{db: db, log: log, opts: o, filed: time.Now()}
}

// Run prunes every minute until ctx ends. It logs a failure and tries again. It writes
// nothing when nothing has expired.
func (l *Loop) Run(ctx context.Context) {
	l.clock = clock{wall: l.db.Now(), steady: time.Now()}
	for retry.Pause(ctx, every) {
		err := errors.Join(l.events(ctx), l.inboxes(ctx), l.history(ctx))
		l.trouble.Tell(ctx, l.opts.Logger, err, "pruning is blocked", "pruning resumed")
	}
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
	if time.Since(l.filed) < fileWithin {
		o.MinArchive = fileEvents
	}
	r, err := prune(ctx, l.db, l.log, o, &l.sizer)
	if len(r.Files) > 0 {
		l.filed = time.Now()
	}
	if r.Events > 0 {
		l.opts.Logger.Info("events pruned", "events", r.Events, "bytes", r.Bytes, "through", r.Through, "archived", len(r.Files))
	}
	return err
}

// inboxes removes the inbox rows of all consumers that are out of the window.
func (l *Loop) inboxes(ctx context.Context) error {
	if l.opts.InboxWindow < 0 {
		return nil
	}
	names, err := consumer.Names(ctx, l.db.Reader())
	for _, name := range names {
		if err == nil {
			err = repeat(ctx, func() (bool, error) { return consumer.TrimInbox(ctx, l.db, name, l.opts.InboxWindow, chunkRows) })
		}
	}
	return err
}

func (l *Loop) history(ctx context.Context) error {
	if l.opts.HistoryAge < 0 || l.clock.distrusted() {
		return nil
	}
	return repeat(ctx, func() (bool, error) { return consumer.TrimAttempts(ctx, l.db, l.opts.HistoryAge, chunkRows) })
}

// repeat calls fn until there is no more to do, and leaves the database to
// others in between.
func repeat(ctx context.Context, fn func() (more bool, err error)) error {
	for {
		start := time.Now()
		if more, err := fn(); err != nil || !more {
			return err
		}
		if err := pause(ctx, time.Since(start)); err != nil {
			return err
		}
	}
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
