package capture

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/pages"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
)

// Options configures a Capture.
type Options struct {
	// Restored says that the log's database is a backup that has not been used yet.
	Restored bool
	// Expected says that the application is about to create the tables that were never captured.
	Expected bool
	// Redact removes secrets from the reason why a table waits or fails. nil: none.
	Redact func(string) string
	// Logger receives the messages. nil: none.
	Logger *slog.Logger
}

// Capture makes events from the tables of one file. One goroutine uses it, except for Status.
type Capture struct {
	log    Log
	file   *appfile.Reader
	logger *slog.Logger
	tables []*table

	wal        pages.Log
	index      []byte    // of -shm, when wal last read
	followedAt time.Time // when the tables last learned of the file's changes; zero if that has failed
	unreadable error     // why it has failed
	earnedAt   time.Time
	advised    bool // the warning about the journal was logged
}

// New returns the capture of some tables of a file. Register must have been called with them.
func New(ctx context.Context, log Log, file *appfile.Reader, specs []Spec, o Options) (*Capture, error) {
	records, err := capturestate.ReadRecords(ctx, private.Reader(log.Store()))
	if err != nil {
		return nil, err
	}
	c := &Capture{log: log, file: file, logger: cmp.Or(o.Logger, slog.New(slog.DiscardHandler)), tables: make([]*table, len(specs)), earnedAt: time.Now()}
	if o.Redact == nil {
		o.Redact = func(text string) string { return text }
	}
	for i, spec := range specs {
		r := capturestate.RecordOf(records, spec.Table)
		t := newTable(file, spec, log.Store(), r)
		t.copy.log = log
		t.peers = c.tables
		t.logger = c.logger.With("table", spec.Table)
		t.restored = o.Restored
		t.expected = o.Expected && r.FirstScan != done
		t.redact = o.Redact
		if err := t.copy.count(ctx); err != nil {
			return nil, err
		}
		t.beforePages = c.keepUp
		t.schema = schemaWatch{known: r.Schema.Valid, version: r.Schema.Int64}
		t.saved = Status{Table: spec.Table, As: spec.Name(), State: capturestate.Starting, Since: time.Now()}
		t.status.Store(new(t.saved))
		c.tables[i] = t
	}
	return c, nil
}

// Status returns the state of each table. It is safe from any goroutine.
func (c *Capture) Status() (list []Status) {
	for _, t := range c.tables {
		list = append(list, *t.status.Load())
	}
	return list
}

// Close releases the file. Run does that itself when it ends.
func (c *Capture) Close() error { return c.file.Close() }

// beginLimit is how long Begin scans.
const beginLimit = 30 * time.Second

// Begin makes the first scan of each new table, so that every later change becomes an event. It
// leaves a scan that takes too long to Run, and trouble to Status.
func (c *Capture) Begin(ctx context.Context) {
	end := time.Now().Add(beginLimit)
	c.round(ctx, func(t *table) bool { return t.basis.record.FirstScan != done && time.Now().Before(end) })
	c.save(ctx)
}

const (
	// gather is the time from a write to the scan, and the least time between two scans. A write is
	// reported before its commit is visible, and commits that are scanned together cost less.
	gather = 20 * time.Millisecond
	// requestDelay limits how often commits to the log make Run check for an operator's request.
	requestDelay = 250 * time.Millisecond
)

// Run scans after each commit until ctx ends. Trouble does not end it: Status reports it.
func (c *Capture) Run(ctx context.Context) error {
	commits, stop := c.log.Store().SubscribeAll()
	defer stop()
	affordable := func(t *table) bool { return t.scan != nil || t.credit >= 0 }
	for ctx.Err() == nil {
		now := time.Now()
		shareTimeBudget(c.tables, now.Sub(c.earnedAt))
		c.earnedAt = now
		richest := slices.MaxFunc(c.tables, func(a, b *table) int { return cmp.Compare(a.credit, b.credit) })
		if richest.credit >= 0 && (now.Sub(c.followedAt) >= gather || c.recounts()) {
			c.follow(ctx)
		}
		if c.turn(ctx, affordable) {
			continue
		}
		next := c.save(ctx)
		if rest := richest.debtTime(); rest > 0 {
			retry.Pause(ctx, max(rest, gather))
		} else if c.unreadable == nil && c.file.Changed() {
			retry.Pause(ctx, gather-time.Since(c.followedAt))
		} else {
			c.wait(ctx, commits, next)
			if !errors.Is(c.unreadable, intake.ErrAbsent) { // a new file is read at once; see arrival
				retry.Pause(ctx, gather)
			}
		}
	}
	return c.Close()
}

func everyTable(*table) bool { return true }

// Drain scans each table once, and releases the file. It waits for a schema that has just
// changed, and reports whether every table was scanned.
func (c *Capture) Drain(ctx context.Context) (complete bool, err error) {
	pending := func(t *table) bool {
		s := t.status.Load()
		return s.State == capturestate.Starting || (s.State == capturestate.Waiting && !s.Absent)
	}
	c.followedAt = time.Time{}
	c.round(ctx, func(t *table) bool { return t.scan != nil }) // Run has left these, and they may miss the last commits
	c.round(ctx, everyTable)
	for end := time.Now().Add(beginLimit); ctx.Err() == nil && time.Now().Before(end); retry.Pause(ctx, requestDelay) {
		c.round(ctx, pending)
		if !slices.ContainsFunc(c.tables, pending) {
			break
		}
	}
	c.save(ctx)
	complete = !slices.ContainsFunc(c.Status(), func(s Status) bool { return s.State != capturestate.Watching })
	return complete, c.Close()
}

// round scans each of the chosen tables once if it needs it, whatever that costs.
func (c *Capture) round(ctx context.Context, chosen func(*table) bool) {
	c.follow(ctx)
	for more := c.turn(ctx, chosen); more && ctx.Err() == nil; {
		if c.recounts() {
			c.follow(ctx)
		}
		more = c.turn(ctx, func(t *table) bool { return (t.scan != nil || t.recounting) && chosen(t) })
	}
}

// recounts reports whether a table is about to repeat a scan, which needs the latest changes.
func (c *Capture) recounts() bool {
	return slices.ContainsFunc(c.tables, func(t *table) bool { return t.recounting && t.scan == nil })
}

// follow tells the tables which pages have changed, if the file has.
func (c *Capture) follow(ctx context.Context) {
	m := startMeter()
	if !c.followedAt.IsZero() && !c.file.Changed() {
		return
	}
	var seen fileState
	c.unreadable = intake.WhileBusy(ctx, func() error {
		return c.file.Follow(ctx, func(ctx context.Context, at appfile.Snapshot) error {
			c.adviseOnJournal(at)
			files, err := at.Files()
			if err != nil {
				return err
			}
			seen = fileState{at.Schema, files.Info, platform.FileID(c.file.Name())}
			for _, t := range c.tables {
				if t.known.Columns == nil {
					t.arrival.watch(ctx, at, t.Table, seen, t.expected)
				}
			}
			return c.readLog(ctx, at, files)
		})
	})
	c.followedAt = time.Time{}
	if c.unreadable == nil {
		c.followedAt = time.Now()
	}
	cost := m.cost(0) / time.Duration(len(c.tables))
	for _, t := range c.tables {
		t.due = true
		t.seen = seen
		t.credit -= cost
	}
}

// readLog passes the changes in the write-ahead log to the next scan of each table.
func (c *Capture) readLog(ctx context.Context, at appfile.Snapshot, files appfile.Files) error {
	changes, err := c.wal.Read(files.Path, files.Info, files.Index)
	c.index = files.Index
	if err != nil {
		return err
	}
	for _, t := range c.tables {
		t.due = true
		t.changes.Add(changes)
	}
	if !changes.Gap {
		return nil
	}
	// This may be another file with the same schema version. One query serves all tables.
	defined, unread := definitions(ctx, at, `true`)
	for _, t := range c.tables {
		if unread != nil || defined[capturestate.FoldName(t.Table)] != t.definition { // its own read reports an error
			t.redefined = true
		}
	}
	return nil
}

// keepUp reads the write-ahead log up to a transaction of a scan. If that transaction saw commits
// beyond the last known frame, a restore could undo them without a trace.
func (c *Capture) keepUp(ctx context.Context, at appfile.Snapshot) error {
	files, err := at.Files()
	if err != nil {
		return err
	}
	if bytes.Equal(files.Index, c.index) {
		return nil
	}
	return c.readLog(ctx, at, files)
}

// turn gives a turn to each of the chosen tables that has work. It reports whether any has more.
func (c *Capture) turn(ctx context.Context, chosen func(*table) bool) (more bool) {
	m := startMeter()
	requests, unreadable := capturestate.ReadRequests(ctx, private.Reader(c.log.Store()))
	for _, t := range c.tables {
		r, requested := requests[t.copy.source]
		state := t.status.Load().State
		accepted := r.Accepted > 0 && state == capturestate.NeedsAccept
		resending := r.Resending && state == capturestate.Watching
		retrying := !t.retryAt.IsZero() && !time.Now().Before(t.retryAt)
		hasWork := t.scan != nil || t.due || t.recounting || accepted || resending || retrying
		if !chosen(t) || !hasWork {
			continue
		}
		var unfinished bool
		var err error
		t.importing = 0
		if t.scan == nil {
			err = cmp.Or(unreadable, c.unreadable)
		}
		learning := t.learning
		if err != nil {
			t.due = false
		} else {
			unfinished, err = t.work(ctx, requested)
		}
		// Reading a whole table happens once for each start, definition and VACUUM, and must not delay its later changes.
		_, needsAccept := errors.AsType[needsAcceptError](err)
		failed := err != nil && !needsAccept
		routine := !learning && !t.learning
		if routine || failed {
			t.credit -= m.cost(t.importing)
		}
		if t.importing > 0 {
			t.saving.pause = 0
		}
		if !unfinished {
			t.recounting = errors.Is(err, errRecount)
		}
		switch {
		case ctx.Err() != nil:
			t.due, t.failed = true, true
			return false
		case unfinished, t.recounting:
			more = true
			t.reportScanning()
		default:
			t.retryAfter(err)
			t.report(err)
		}
		if t.hasNewState() {
			c.saveStates(ctx)
		}
		m = startMeter()
	}
	return more
}

// adviseOnJournal warns once of a file whose readers can block the application.
func (c *Capture) adviseOnJournal(at appfile.Snapshot) {
	if !at.WAL && !c.advised && at.Schema > 0 {
		c.advised = true
		c.logger.Warn("the application's file has no write-ahead log, so a write without a busy timeout can fail during a scan", "advice", "`outlog check` shows how to switch to WAL")
	}
}

// save stores each table's status. It returns when work is next due without a commit, or zero.
func (c *Capture) save(ctx context.Context) (next time.Time) {
	next = c.saveStates(ctx)
	for _, t := range c.tables {
		scanAt := t.retryAt
		if paid := time.Now().Add(t.debtTime()); t.due || (t.credit < 0 && scanAt.Before(paid)) {
			scanAt = paid
		}
		if !scanAt.IsZero() && (next.IsZero() || scanAt.Before(next)) {
			next = scanAt
		}
	}
	return next
}

// wait returns when the file has changed, when the log may have a request, or at a time unless
// that is zero.
func (c *Capture) wait(ctx context.Context, commits <-chan struct{}, until time.Time) {
	var listening sync.WaitGroup
	defer listening.Wait() // or it could take a signal that is meant for the next call
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !until.IsZero() {
		defer time.AfterFunc(time.Until(until), cancel).Stop()
	}
	listening.Go(func() {
		select {
		case <-commits:
			retry.Pause(ctx, requestDelay)
			cancel()
		case <-ctx.Done():
		}
	})
	c.file.Wait(ctx)
}
