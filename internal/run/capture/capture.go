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

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/pages"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// Options configures a Capture.
type Options struct {
	// Restored is true if the log's database is a backup that has not been used yet.
	Restored bool

	// Expected is true if the application is about to create the tables that were never captured.
	Expected bool

	// Redact removes secrets from Status.Reason. If nil, nothing is removed.
	Redact func(string) string

	// Logger receives the log messages. If nil, they are discarded.
	Logger *slog.Logger
}

// Capture turns changes to the tables of one file into events. Only Status is safe for concurrent
// use.
type Capture struct {
	log    Log
	reader store.ReadPool // of the log
	file   *appfile.Reader
	logger *slog.Logger
	tables []*table

	wal      pages.WALReader
	walIndex []byte // The header of the -shm file when the WAL was last read.

	// polledAt is when pollChanges last read the file. It is zero if that read failed with pollErr.
	polledAt time.Time
	pollErr  error

	refilledAt  time.Time // The time of the last refillCredit.
	warnedNoWAL bool
}

// New returns a Capture for the given tables of a file. Pass the specs to Register first.
func New(ctx context.Context, log Log, file *appfile.Reader, specs []Spec, opts Options) (*Capture, error) {
	reader := log.Store().Reader()
	records, err := capturestate.ReadRecords(ctx, reader)
	if err != nil {
		return nil, err
	}

	c := &Capture{
		log:        log,
		reader:     reader,
		file:       file,
		logger:     cmp.Or(opts.Logger, slog.New(slog.DiscardHandler)),
		tables:     make([]*table, len(specs)),
		refilledAt: time.Now(),
	}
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
		t.migration = migrationDetector{hasVersion: record.SchemaVersion.Valid, schemaVersion: record.SchemaVersion.Int64}
		t.savedStatus = Status{
			Table: spec.Table,
			As:    spec.Name(),
			State: capturestate.Starting,
			Since: time.Now(),
		}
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

// scanWaitLimit limits how long ScanNewTables scans, and how long Drain waits for a table.
const scanWaitLimit = 30 * time.Second

// ScanNewTables runs the first scan of each new table, so that every later change becomes an
// event. Run finishes any scan that exceeds scanWaitLimit. Errors are reported through Status.
func (c *Capture) ScanNewTables(ctx context.Context) {
	deadline := time.Now().Add(scanWaitLimit)

	// A scan normally stops between two batches. This also ends its wait for a replica that is unreachable.
	scanCtx, cancel := context.WithDeadline(ctx, deadline.Add(time.Second))
	defer cancel()

	c.scanOnce(scanCtx, func(t *table) bool {
		return t.inputs.record.FirstScan != firstScanDone && time.Now().Before(deadline)
	})
	c.saveAndSchedule(ctx)
}

const (
	// debounceDelay is the time from a write to its scan, and the minimum time between two scans.
	// The operating system reports a write before its commit is visible, and it is cheaper to
	// scan several commits together.
	debounceDelay = 20 * time.Millisecond

	// requestDelay limits how often commits to the log make Run check for an operator's request.
	requestDelay = 250 * time.Millisecond
)

// Run scans the tables after each commit until ctx ends. Scans have a CPU budget: a table may begin
// one only while its credit of CPU time is not negative. A failed scan does not stop Run, and is
// reported through Status.
func (c *Capture) Run(ctx context.Context) error {
	commits, stop := c.log.Store().SubscribeAll()
	defer stop()
	mayScan := func(t *table) bool { return t.scan != nil || t.credit >= 0 }

	for ctx.Err() == nil {
		now := time.Now()
		refillCredit(c.tables, now.Sub(c.refilledAt))
		c.refilledAt = now

		// Polling uses credit too, so it is skipped while no table has any.
		richestTable := slices.MaxFunc(c.tables, func(a, b *table) int { return cmp.Compare(a.credit, b.credit) })
		isPollDue := now.Sub(c.polledAt) >= debounceDelay || c.isRescanPending()
		if richestTable.credit >= 0 && isPollDue {
			c.pollChanges(ctx)
		}
		if more := c.runRoundRobin(ctx, mayScan); more {
			continue
		}

		// No table can continue now. Wait for credit, for the debounce delay, or for new work.
		nextWorkAt := c.saveAndSchedule(ctx)
		switch creditDelay := richestTable.timeUntilCredit(); {
		case creditDelay > 0:
			retry.Sleep(ctx, max(creditDelay, debounceDelay))
		case c.pollErr == nil && c.file.Changed():
			retry.Sleep(ctx, debounceDelay-time.Since(c.polledAt))
		default:
			c.waitForWork(ctx, commits, nextWorkAt)

			// A file that has just appeared is read at once, while it is easiest to tell whether its
			// tables are new.
			if !errors.Is(c.pollErr, intake.ErrAbsent) {
				retry.Sleep(ctx, debounceDelay)
			}
		}
	}
	return c.Close()
}

func everyTable(*table) bool { return true }

// Drain turns all changes so far into events, and releases the file. If the schema has just
// changed, it waits up to scanWaitLimit for the migration to end. It reports whether every table
// was scanned.
func (c *Capture) Drain(ctx context.Context) (complete bool, err error) {
	// A table that waits although it exists is waiting for a migration to end.
	awaitsScan := func(t *table) bool {
		s := t.status.Load()
		return s.State == capturestate.Starting || (s.State == capturestate.Waiting && !s.Absent)
	}

	// The scans that Run left unfinished may miss the last commits. So finish them first, and then
	// scan every table.
	c.polledAt = time.Time{} // This forces a poll.
	c.scanOnce(ctx, func(t *table) bool { return t.scan != nil })
	c.scanOnce(ctx, everyTable)

	deadline := time.Now().Add(scanWaitLimit)
	for ctx.Err() == nil && time.Now().Before(deadline) {
		c.scanOnce(ctx, awaitsScan)
		if !slices.ContainsFunc(c.tables, awaitsScan) {
			break
		}
		retry.Sleep(ctx, requestDelay)
	}

	c.saveAndSchedule(ctx)
	complete = !slices.ContainsFunc(c.Status(), func(s Status) bool { return s.State != capturestate.Watching })
	return complete, c.Close()
}

// scanOnce runs one complete scan of each included table that has work. It ignores the CPU budget.
func (c *Capture) scanOnce(ctx context.Context, include func(*table) bool) {
	c.pollChanges(ctx)
	more := c.runRoundRobin(ctx, include)

	// Continue only the scans that have begun or must be repeated, so that a busy table cannot keep
	// this loop going. A repeated scan needs the latest changes.
	isUnfinished := func(t *table) bool { return (t.scan != nil || t.needsRescan) && include(t) }
	for more && ctx.Err() == nil {
		if c.isRescanPending() {
			c.pollChanges(ctx)
		}
		more = c.runRoundRobin(ctx, isUnfinished)
	}
}

// isRescanPending reports whether a table is about to repeat its scan. The caller must then poll
// first, so that the new scan sees the latest changes.
func (c *Capture) isRescanPending() bool {
	return slices.ContainsFunc(c.tables, func(t *table) bool { return t.needsRescan && t.scan == nil })
}

// pollChanges checks whether the file has changed. If so, it passes the changed pages to each
// table, and marks the table as due for a scan. An error is left in pollErr.
func (c *Capture) pollChanges(ctx context.Context) {
	meter := startCPUMeter()
	if !c.polledAt.IsZero() && !c.file.Changed() {
		return
	}

	var state fileState
	c.pollErr = intake.RetryWhileBusy(ctx, func() error {
		return c.file.Follow(ctx, func(ctx context.Context, snap appfile.Snapshot) error {
			c.warnIfNoWAL(snap)
			files, err := snap.Files()
			if err != nil {
				return err
			}

			state = fileState{snap.Schema, files.Info, platform.FileID(c.file.Name())}
			// For a table's first scan, gather evidence on whether the application has just created it.
			for _, t := range c.tables {
				neverScanned := t.copyLayout.Columns == nil
				if neverScanned {
					t.creation.observe(ctx, snap, t.Table, state, t.isExpected)
				}
			}
			return c.readWAL(ctx, snap, files)
		})
	})

	c.polledAt = time.Time{} // After a failure, this makes the next call read even an unchanged file.
	if c.pollErr == nil {
		c.polledAt = time.Now()
	}

	// The tables pay for the poll from their CPU budgets.
	costPerTable := meter.cost(0) / time.Duration(len(c.tables))
	for _, t := range c.tables {
		t.scanDue = true
		t.fileState = state
		t.credit -= costPerTable
	}
}

// readWAL reads the new frames of the write-ahead log, and adds their pages to the next scan of
// each table.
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

	// Some commits may have been missed, and the file may even have been replaced by another with the
	// same schema version. So compare the definitions of all tables. If the query fails, each table
	// repeats it and reports the error itself.
	definitions, err := readDefinitions(ctx, snap, `true`)
	isUnreadable := err != nil
	for _, t := range c.tables {
		if isUnreadable || definitions[capturestate.FoldName(t.Table)] != t.definition {
			t.mayBeRedefined = true
		}
	}
	return nil
}

// catchUpWAL collects the changed pages of the commits since the last poll. Call it before a scan
// reads from snap. Otherwise the scan could copy rows from a commit that c.wal has not seen. A
// restore could then undo that commit unnoticed, and the copy would stay wrong.
func (c *Capture) catchUpWAL(ctx context.Context, snap appfile.Snapshot) error {
	files, err := snap.Files()
	if err != nil {
		return err
	}
	if bytes.Equal(files.Index, c.walIndex) { // The header of the -shm changes with each commit.
		return nil
	}
	return c.readWAL(ctx, snap, files)
}

// runRoundRobin lets each included table that has work scan for one time slice, and reports the
// result in the table's status. It reports whether any of these tables has work left.
func (c *Capture) runRoundRobin(ctx context.Context, include func(*table) bool) (more bool) {
	meter := startCPUMeter()

	// An operator may have accepted deletions, or requested a snapshot.
	requests, requestsErr := capturestate.ReadRequests(ctx, c.reader)

	for _, t := range c.tables {
		request, hasRequest := requests[t.copy.tableID]
		if !include(t) || !t.hasWork(request) {
			continue
		}

		t.storeTime = 0
		wasFullScan := t.inFullScan

		// These errors prevent a new scan, but do not stop a scan in progress.
		var err error
		if t.scan == nil {
			err = cmp.Or(requestsErr, c.pollErr)
		}
		var unfinished bool
		if err != nil {
			t.scanDue = false
		} else {
			unfinished, err = t.runTimeSlice(ctx, hasRequest)
		}

		t.accountForTimeSlice(meter, wasFullScan, err)
		if !unfinished {
			t.needsRescan = errors.Is(err, errRescan)
		}

		switch {
		case ctx.Err() != nil:
			// The scan was interrupted, so Drain must repeat it.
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
		meter = startCPUMeter()
	}
	return more
}

// accountForTimeSlice charges the table's CPU budget for a time slice that ended with err. The time
// for storing changes is free. wasFullScan is the value of t.inFullScan before the time slice.
func (t *table) accountForTimeSlice(meter cpuMeter, wasFullScan bool, err error) {
	// A successful scan of the whole table is free. It happens only once after a start, a migration
	// or a VACUUM, and must not delay the table's later changes.
	isIncremental := !wasFullScan && !t.inFullScan
	if isIncremental || isScanFailure(err) {
		t.credit -= meter.cost(t.storeTime)
	}

	// The status of an idle table is saved less and less often. A change ends that backoff.
	foundChanges := t.storeTime > 0
	if foundChanges {
		t.saveSchedule.interval = 0
	}
}

// warnIfNoWAL warns once if the file is not in WAL mode, because a scan then blocks its writers.
func (c *Capture) warnIfNoWAL(snap appfile.Snapshot) {
	hasTables := snap.Schema > 0 // The schema version is 0 until the file gets its first table.
	if hasTables && !snap.WAL && !c.warnedNoWAL {
		c.warnedNoWAL = true
		c.logger.Warn(
			"the application's file has no write-ahead log, so a write without a busy timeout can fail during a scan",
			"advice", "`outlog check` shows how to switch to WAL")
	}
}

// saveAndSchedule saves the tables' statuses, where that is due. It returns when Run must wake up
// for the next save or scan even if nothing is committed, or the zero time for never.
func (c *Capture) saveAndSchedule(ctx context.Context) (next time.Time) {
	next = c.saveStatusesIfDue(ctx)

	for _, t := range c.tables {
		scanAt := t.nextScanAt()
		if !scanAt.IsZero() && (next.IsZero() || scanAt.Before(next)) {
			next = scanAt
		}
	}

	return next
}

// nextScanAt returns when Run must next check the table for work, or the zero time for never.
func (t *table) nextScanAt() time.Time {
	creditAt := time.Now().Add(t.timeUntilCredit()) // This is now, unless the CPU budget is overdrawn.
	if t.scanDue {
		return creditAt
	}
	if t.credit < 0 && t.retryAt.Before(creditAt) {
		return creditAt // No scan may begin until the budget has recovered.
	}
	return t.retryAt // zero if no retry is scheduled
}

// waitForWork blocks until the application's file changes, the log has a commit (which may be an
// operator's request), or the deadline passes. A zero deadline means none.
func (c *Capture) waitForWork(ctx context.Context, commits <-chan struct{}, deadline time.Time) {
	// If the goroutine outlived this call, it could consume a signal that is meant for the next.
	var listener sync.WaitGroup
	defer listener.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !deadline.IsZero() {
		timer := time.AfterFunc(time.Until(deadline), cancel)
		defer timer.Stop()
	}

	listener.Go(func() {
		select {
		case <-commits:
			retry.Sleep(ctx, requestDelay)
			cancel()
		case <-ctx.Done():
		}
	})
	c.file.Wait(ctx, nil)
}
