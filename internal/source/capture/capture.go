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

	wal         pages.WALReader
	walIndex    []byte    // of -shm, when wal last read
	polledAt    time.Time // when the tables last learned of the file's changes; zero if that has failed
	pollErr     error     // why it has failed
	refilledAt  time.Time
	warnedNoWAL bool // the warning about the journal was logged
}

// New returns the capture of some tables of a file. Register must have been called with them.
func New(ctx context.Context, log Log, file *appfile.Reader, specs []Spec, opts Options) (*Capture, error) {
	records, err := capturestate.ReadRecords(ctx, private.Reader(log.Store()))
	if err != nil {
		return nil, err
	}
	c := &Capture{log: log, file: file, logger: cmp.Or(opts.Logger, slog.New(slog.DiscardHandler)), tables: make([]*table, len(specs)), refilledAt: time.Now()}
	if opts.Redact == nil {
		opts.Redact = func(text string) string { return text }
	}
	for i, spec := range specs {
		record := capturestate.RecordOf(records, spec.Table)
		t := newTable(file, spec, log.Store(), record)
		t.copy.log = log
		t.peers = c.tables
		t.logger = c.logger.With("table", spec.Table)
		t.logRestored = opts.Restored
		t.isExpected = opts.Expected && record.FirstScan != firstScanDone
		t.redact = opts.Redact
		if err := t.copy.loadCounts(ctx); err != nil {
			return nil, err
		}
		t.beforePageRead = c.catchUpWAL
		t.migration = migrationDetector{hasVersion: record.SchemaVersion.Valid, version: record.SchemaVersion.Int64}
		t.savedStatus = Status{Table: spec.Table, As: spec.Name(), State: capturestate.Starting, Since: time.Now()}
		t.status.Store(new(t.savedStatus))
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

// scanWaitLimit is how long Begin scans.
const scanWaitLimit = 30 * time.Second

// Begin makes the first scan of each new table, so that every later change becomes an event. It
// leaves a scan that takes too long to Run, and trouble to Status.
func (c *Capture) Begin(ctx context.Context) {
	end := time.Now().Add(scanWaitLimit)
	c.scanOnce(ctx, func(t *table) bool { return t.inputs.record.FirstScan != firstScanDone && time.Now().Before(end) })
	c.saveAndSchedule(ctx)
}

const (
	// debounceDelay is the time from a write to the scan, and the least time between two scans. A write is
	// reported before its commit is visible, and commits that are scanned together cost less.
	debounceDelay = 20 * time.Millisecond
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
		refillCredit(c.tables, now.Sub(c.refilledAt))
		c.refilledAt = now
		richest := slices.MaxFunc(c.tables, func(a, b *table) int { return cmp.Compare(a.credit, b.credit) })
		if richest.credit >= 0 && (now.Sub(c.polledAt) >= debounceDelay || c.isRescanPending()) {
			c.pollChanges(ctx)
		}
		if c.runRoundRobin(ctx, affordable) {
			continue
		}
		next := c.saveAndSchedule(ctx)
		if rest := richest.timeUntilCredit(); rest > 0 {
			retry.Pause(ctx, max(rest, debounceDelay))
		} else if c.pollErr == nil && c.file.Changed() {
			retry.Pause(ctx, debounceDelay-time.Since(c.polledAt))
		} else {
			c.waitForWork(ctx, commits, next)
			if !errors.Is(c.pollErr, intake.ErrAbsent) { // a new file is read at once; see arrival
				retry.Pause(ctx, debounceDelay)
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
	c.polledAt = time.Time{}
	c.scanOnce(ctx, func(t *table) bool { return t.scan != nil }) // Run has left these, and they may miss the last commits
	c.scanOnce(ctx, everyTable)
	for end := time.Now().Add(scanWaitLimit); ctx.Err() == nil && time.Now().Before(end); retry.Pause(ctx, requestDelay) {
		c.scanOnce(ctx, pending)
		if !slices.ContainsFunc(c.tables, pending) {
			break
		}
	}
	c.saveAndSchedule(ctx)
	complete = !slices.ContainsFunc(c.Status(), func(s Status) bool { return s.State != capturestate.Watching })
	return complete, c.Close()
}

// scanOnce scans each of the chosen tables once if it needs it, whatever that costs.
func (c *Capture) scanOnce(ctx context.Context, include func(*table) bool) {
	c.pollChanges(ctx)
	for more := c.runRoundRobin(ctx, include); more && ctx.Err() == nil; {
		if c.isRescanPending() {
			c.pollChanges(ctx)
		}
		more = c.runRoundRobin(ctx, func(t *table) bool { return (t.scan != nil || t.needsRescan) && include(t) })
	}
}

// isRescanPending reports whether a table is about to repeat a scan, which needs the latest changes.
func (c *Capture) isRescanPending() bool {
	return slices.ContainsFunc(c.tables, func(t *table) bool { return t.needsRescan && t.scan == nil })
}

// pollChanges tells the tables which pages have changed, if the file has.
func (c *Capture) pollChanges(ctx context.Context) {
	meter := startCPUMeter()
	if !c.polledAt.IsZero() && !c.file.Changed() {
		return
	}
	var state fileState
	c.pollErr = intake.WhileBusy(ctx, func() error {
		return c.file.Follow(ctx, func(ctx context.Context, snap appfile.Snapshot) error {
			c.warnIfNoWAL(snap)
			files, err := snap.Files()
			if err != nil {
				return err
			}
			state = fileState{snap.Schema, files.Info, platform.FileID(c.file.Name())}
			for _, t := range c.tables {
				if t.copyLayout.Columns == nil {
					t.creation.observe(ctx, snap, t.Table, state, t.isExpected)
				}
			}
			return c.readWAL(ctx, snap, files)
		})
	})
	c.polledAt = time.Time{}
	if c.pollErr == nil {
		c.polledAt = time.Now()
	}
	costPerTable := meter.cost(0) / time.Duration(len(c.tables))
	for _, t := range c.tables {
		t.scanDue = true
		t.fileState = state
		t.credit -= costPerTable
	}
}

// readWAL passes the changes in the write-ahead log to the next scan of each table.
func (c *Capture) readWAL(ctx context.Context, snap appfile.Snapshot, files appfile.Files) error {
	changes, err := c.wal.Read(files.Path, files.Info, files.Index)
	c.walIndex = files.Index
	if err != nil {
		return err
	}
	for _, t := range c.tables {
		t.scanDue = true
		t.changes.Add(changes)
	}
	if !changes.Incomplete {
		return nil
	}
	// This may be another file with the same schema version. One query serves all tables.
	defined, unread := readDefinitions(ctx, snap, `true`)
	for _, t := range c.tables {
		if unread != nil || defined[capturestate.FoldName(t.Table)] != t.definition { // its own read reports an error
			t.mayBeRedefined = true
		}
	}
	return nil
}

// catchUpWAL reads the write-ahead log up to a transaction of a scan. If that transaction saw commits
// beyond the last known frame, a restore could undo them without a trace.
func (c *Capture) catchUpWAL(ctx context.Context, snap appfile.Snapshot) error {
	files, err := snap.Files()
	if err != nil {
		return err
	}
	if bytes.Equal(files.Index, c.walIndex) {
		return nil
	}
	return c.readWAL(ctx, snap, files)
}

// runRoundRobin gives a turn to each of the chosen tables that has work. It reports whether any has more.
func (c *Capture) runRoundRobin(ctx context.Context, include func(*table) bool) (more bool) {
	m := startCPUMeter()
	requests, unreadable := capturestate.ReadRequests(ctx, private.Reader(c.log.Store()))
	for _, t := range c.tables {
		r, requested := requests[t.copy.tableID]
		state := t.status.Load().State
		accepted := r.Accepted > 0 && state == capturestate.NeedsAccept
		resending := r.Resending && state == capturestate.Watching
		retrying := !t.retryAt.IsZero() && !time.Now().Before(t.retryAt)
		hasWork := t.scan != nil || t.scanDue || t.needsRescan || accepted || resending || retrying
		if !include(t) || !hasWork {
			continue
		}
		var unfinished bool
		var err error
		t.storeTime = 0
		if t.scan == nil {
			err = cmp.Or(unreadable, c.pollErr)
		}
		learning := t.inFullScan
		if err != nil {
			t.scanDue = false
		} else {
			unfinished, err = t.runTimeSlice(ctx, requested)
		}
		// Reading a whole table happens once for each start, definition and VACUUM, and must not delay its later changes.
		_, needsAccept := errors.AsType[needsAcceptError](err)
		failed := err != nil && !needsAccept
		routine := !learning && !t.inFullScan
		if routine || failed {
			t.credit -= m.cost(t.storeTime)
		}
		if t.storeTime > 0 {
			t.saveSchedule.interval = 0
		}
		if !unfinished {
			t.needsRescan = errors.Is(err, errRescan)
		}
		switch {
		case ctx.Err() != nil:
			t.scanDue, t.lastScanFailed = true, true
			return false
		case unfinished, t.needsRescan:
			more = true
			t.reportScanning()
		default:
			t.scheduleRetry(err)
			t.reportResult(err)
		}
		if t.hasNewState() {
			c.saveStatusesIfDue(ctx)
		}
		m = startCPUMeter()
	}
	return more
}

// warnIfNoWAL warns once of a file whose readers can block the application.
func (c *Capture) warnIfNoWAL(snap appfile.Snapshot) {
	if !snap.WAL && !c.warnedNoWAL && snap.Schema > 0 {
		c.warnedNoWAL = true
		c.logger.Warn("the application's file has no write-ahead log, so a write without a busy timeout can fail during a scan", "advice", "`outlog check` shows how to switch to WAL")
	}
}

// saveAndSchedule stores each table's status. It returns when work is next due without a commit, or zero.
func (c *Capture) saveAndSchedule(ctx context.Context) (next time.Time) {
	next = c.saveStatusesIfDue(ctx)
	for _, t := range c.tables {
		scanAt := t.retryAt
		if paid := time.Now().Add(t.timeUntilCredit()); t.scanDue || (t.credit < 0 && scanAt.Before(paid)) {
			scanAt = paid
		}
		if !scanAt.IsZero() && (next.IsZero() || scanAt.Before(next)) {
			next = scanAt
		}
	}
	return next
}

// waitForWork returns when the file has changed, when the log may have a request, or at a time unless
// that is zero.
func (c *Capture) waitForWork(ctx context.Context, commits <-chan struct{}, deadline time.Time) {
	var listener sync.WaitGroup
	defer listener.Wait() // or it could take a signal that is meant for the next call
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !deadline.IsZero() {
		defer time.AfterFunc(time.Until(deadline), cancel).Stop()
	}
	listener.Go(func() {
		select {
		case <-commits:
			retry.Pause(ctx, requestDelay)
			cancel()
		case <-ctx.Done():
		}
	})
	c.file.Wait(ctx)
}
