package intake

import (
	"cmp"
	"context"
	"embed"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/outbox"
	"outlog/store"
)

//go:embed migrations
var migrationFiles embed.FS

// Migrations creates the intake's tables in the log's database. Pass it in node.Options.Migrations.
var Migrations = store.Migrations{Table: "intake_migrations", FS: migrationFiles, Dir: "migrations"}

// Intake imports the rows of one source into a log, and deletes them when their events are
// finished.
//
// It drives four jobs. Each job changes only its own fields, and none knows the Intake. They need
// no locks, because only the goroutine in Begin, Run or Drain uses them.
type Intake struct {
	dependencies
	record *recordKeeper
	status *statusTracker
	lag    *lagTracker

	resolver *resolver // It identifies the file, and decides where a new source begins.
	importer *importer // It turns new rows into events.
	releaser *releaser // It retries held rows.
	remover  *remover  // It deletes finished rows.

	hasBegun         bool      // The source has been read, and its record is stored.
	laggingCursorSum int64     // See targetsAreCatchingUp.
	busySince        time.Time // Since when every step has failed with ErrBusy, or zero.
	outage           retry.Outage
	stepStartedAt    atomic.Pointer[time.Time] // nil between the steps of Run
}

// dependencies are what all parts of an intake work with. Each part has its own copy, and never
// changes it.
type dependencies struct {
	db     *store.Engine
	reader store.ReadPool
	log    *outbox.Engine
	source Source
	opts   Options
}

// New returns an intake that imports the rows of source into log. It does no I/O. db must be the
// log's database, opened with Migrations.
func New(db *store.Engine, log *outbox.Engine, source Source, opts Options) (*Intake, error) {
	if opts.From != "" && opts.From != Beginning && opts.From != Now {
		return nil, fmt.Errorf("%w: From = %q, must be %s or %s", ErrInvalidOption, opts.From, Beginning, Now)
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	if opts.Group == nil {
		opts.Group = NewGroup(db, []string{source.Name()})
	}
	opts.Logger = opts.Logger.With("source", source.Name())

	deps := dependencies{db: db, reader: db.Reader(), log: log, source: source, opts: opts}
	in := &Intake{
		dependencies: deps,
		record:       &recordKeeper{db: db},
		status:       newStatusTracker(source.Name(), opts),
		lag:          &lagTracker{db: db, lagging: &opts.Group.lagging, isTenant: opts.tenant != ""},
	}
	in.resolver = &resolver{
		dependencies:  deps,
		record:        in.record,
		status:        in.status,
		isLogRestored: opts.Restored,
	}
	in.remover = &remover{
		dependencies: deps,
		record:       in.record,
		status:       in.status,
	}
	in.importer = &importer{
		dependencies: deps,
		record:       in.record,
		status:       in.status,
		lag:          in.lag,
		resolver:     in.resolver,
		remover:      in.remover,
	}
	in.releaser = &releaser{
		dependencies: deps,
		record:       in.record,
		importer:     in.importer,
		remover:      in.remover,
	}
	return in, nil
}

// Check reads the source once, without importing anything. Call it before Begin, to abort a start
// that cannot succeed. It returns a *FromError, or an error of the source or the store. A source
// that is missing or busy is not an error.
func (in *Intake) Check(ctx context.Context) error {
	err := in.resolver.check(ctx)
	if errors.Is(err, ErrAbsent) || errors.Is(err, ErrBusy) {
		err = nil
	}
	return errors.Join(err, in.source.Close())
}

// maxBackfillAtStart bounds how long Begin spends on adding skipped and legacy rows to the ledger.
const maxBackfillAtStart = 2 * time.Second

// Begin decides where the intake starts, so that every row that is committed afterwards is
// imported. It fails only with a *FromError or when ctx ends. Status reports other errors,
// and Run tries again.
func (in *Intake) Begin(ctx context.Context) error {
	err := RetryWhileBusy(ctx, func() error { return in.begin(ctx) })
	if errors.Is(err, ErrBusy) {
		// The grace period has already passed, so recordResult must report the error at once.
		in.busySince = time.Now().Add(-busyGracePeriod)
	}

	if err == nil {
		err = in.backfillLedger(ctx)
	}
	if errors.Is(err, ErrFrom) {
		return err
	}
	in.recordResult(ctx, err)
	return ctx.Err()
}

// backfillLedger runs the intake until the ledger also has the rows that --from now skips, and
// those that an early release imported. After maxBackfillAtStart, it leaves the rest to Run.
func (in *Intake) backfillLedger(ctx context.Context) error {
	deadline := time.Now().Add(maxBackfillAtStart)
	for in.record.current().needsBackfill() && time.Now().Before(deadline) {
		if _, err := in.step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// begin finds or creates the source's stored record with its cursor. It then schedules the first
// import, retry of held rows and deletion of finished rows.
func (in *Intake) begin(ctx context.Context) error {
	if err := in.resolver.register(ctx); err != nil {
		return err
	}
	if err := in.importer.begin(ctx); err != nil {
		return err
	}
	if err := in.releaser.unblockFirstRows(ctx); err != nil {
		return err
	}

	in.hasBegun = true
	in.releaser.request()
	in.remover.requestPass()
	in.status.recordBegin(in.record.cursor())
	return nil
}

// Close releases the source. Run does that itself when it ends.
func (in *Intake) Close() error { return in.source.Close() }

// How long Run waits after a failure.
const (
	busyRetryDelay      = 20 * time.Millisecond
	busyGracePeriod     = 5 * time.Second // A busy source is reported only after this time.
	retryDelay          = 250 * time.Millisecond
	unchangedRetryDelay = 10 * time.Second // For an absent or unreadable source that does not change.
	unusedRetryDelay    = 2 * time.Second  // The minimum for an optional source.
)

// noTimeout makes a wait last until something changes.
const noTimeout time.Duration = -1

// RetryWhileBusy calls read, and repeats it for up to five seconds while it returns ErrBusy.
func RetryWhileBusy(ctx context.Context, read func() error) error {
	err := read()
	deadline := time.Now().Add(busyGracePeriod)
	for errors.Is(err, ErrBusy) && time.Now().Before(deadline) {
		if !retry.Sleep(ctx, busyRetryDelay) {
			break
		}
		err = read()
	}
	return err
}

// Run imports the source's rows until ctx ends, and then releases the source. An error of the
// source or the database does not end Run: Status reports it, and Run tries again.
func (in *Intake) Run(ctx context.Context) error {
	commits, unsubscribe := in.db.SubscribeAll()
	defer unsubscribe()
	defer in.remover.waitForProof()

	for ctx.Err() == nil {
		select {
		case <-commits:
			in.onLogCommit()
		default:
		}

		in.lag.beginStep()
		releaseSlot, ok := in.acquireStepSlot(ctx)
		if !ok {
			break
		}
		startedAt := time.Now()
		in.stepStartedAt.Store(&startedAt)
		idleTime, err := in.step(ctx)
		in.stepStartedAt.Store(nil)
		releaseSlot()

		wasReported := in.recordResult(ctx, err)
		switch {
		case err != nil:
			in.backOff(ctx, err, wasReported)
		case idleTime != 0: // This includes noTimeout, which is negative.
			in.waitForWork(ctx, idleTime, commits)
		case in.importer.needsRead && in.targetsAreCatchingUp(ctx):
			// Leave two thirds of the time to the targets. The rows are safe in the table, and
			// importing them sooner would only delay the deliveries.
			retry.Sleep(ctx, 2*time.Since(startedAt))
		}
	}
	return in.source.Close()
}

// backOff waits until a step that has failed with err is worth repeating. wasReported is false if
// the source has been busy too briefly to count as failing.
func (in *Intake) backOff(ctx context.Context, err error, wasReported bool) {
	isTenantWithoutTable := in.isHarmlessAbsence(err) && in.opts.tenant != ""

	switch {
	case errors.Is(err, errCopy) || isTenantWithoutTable:
		// Another step is useless until the tenant's file changes.
		retry.Sleep(ctx, busyRetryDelay)
		in.waitForSource(ctx, noTimeout, nil)
	case in.isHarmlessAbsence(err): // An optional source is missing or busy.
		retry.Sleep(ctx, unusedRetryDelay)
		if errors.Is(err, ErrAbsent) {
			in.waitForSource(ctx, noTimeout, nil)
		}
	case !wasReported: // The source has been busy only briefly.
		in.waitForSource(ctx, busyRetryDelay, nil)
		retry.Sleep(ctx, time.Millisecond)
	default:
		if !retry.Sleep(ctx, retryDelay) {
			return
		}
		isTransient := store.IsUnavailable(err) || errors.Is(err, ErrBusy)
		if !isTransient {
			in.waitForSource(ctx, unchangedRetryDelay, nil)
		}
	}
}

// acquireStepSlot waits until the group allows another step, and reports false if ctx ends first. A
// busy source needs no slot, because its steps only wait for a lock, and must not block other
// sources.
func (in *Intake) acquireStepSlot(ctx context.Context) (release func(), ok bool) {
	if !in.busySince.IsZero() {
		return func() {}, true
	}
	return in.opts.Group.acquireStepSlot(ctx)
}

// Drain imports the rows that are in the source now, and releases the source. It may import rows
// that are committed meanwhile too, but they do not prolong it. It waits a few seconds for a busy
// source. It returns a *FromError, or an error of the source or the store.
func (in *Intake) Drain(ctx context.Context) (err error) {
	defer func() { err = errors.Join(err, in.source.Close()) }()
	defer in.remover.waitForProof()
	defer in.lag.allowDueEvents()
	in.importer.requestRead()

	// goalRow is the number of the source's last row at the first read, or less if the table
	// shrinks.
	goalRow := int64(-1) // not known yet
	for ctx.Err() == nil {
		_, err := in.step(ctx)
		wasReported := in.recordResult(ctx, err)
		hasNothingToImport := errors.Is(err, errCopy) || (in.isHarmlessAbsence(err) && errors.Is(err, ErrAbsent))
		if hasNothingToImport {
			return nil
		}
		if err != nil {
			// recordResult reports every error, unless the source has been busy only briefly.
			if wasReported {
				return err
			}
			retry.Sleep(ctx, busyRetryDelay)
			continue
		}

		lastRow := in.Status().LastRow
		if goalRow < 0 || lastRow < goalRow {
			goalRow = lastRow
		}

		// Retries of held rows, and a running check of the rows behind the cursor, must finish too.
		isDrained := in.record.cursor() >= goalRow && !in.releaser.isRequested && !in.importer.audit.isRunning
		if isDrained {
			return nil
		}
	}
	return ctx.Err()
}

// isHarmlessAbsence reports whether a step's error needs no warning, because the source has never
// been read and need not exist. That covers a new tenant without a table, and an optional source
// that is missing or busy.
func (in *Intake) isHarmlessAbsence(err error) bool {
	if in.wasEverRead() {
		return false
	}
	if in.opts.tenant != "" {
		return errors.Is(err, ErrAbsent)
	}
	return in.opts.Optional && (errors.Is(err, ErrAbsent) || errors.Is(err, ErrBusy))
}

// wasEverRead reports whether this run or an earlier run has read the source.
func (in *Intake) wasEverRead() bool { return in.hasBegun || in.resolver.wasRead }

// largeBacklog is how many events a target must have waiting before the import slows down for it.
const largeBacklog = 5000

// targetsAreCatchingUp reports whether the targets that are far behind have made progress since the
// last call. It compares the sum of their cursors.
func (in *Intake) targetsAreCatchingUp(ctx context.Context) bool {
	sum, err := consumerstate.SumLaggingCursors(ctx, in.reader, largeBacklog)
	if err != nil {
		return false
	}

	hasAdvanced := sum > in.laggingCursorSum
	in.laggingCursorSum = sum
	return hasAdvanced
}

// onLogCommit schedules the work that a commit to the log may have made possible. An operator may
// have redriven or discarded a held row, or a target may have finished an event.
func (in *Intake) onLogCommit() {
	if in.importer.hasHeldRows() {
		in.releaser.request()
	}
	in.remover.onLogCommit()
}

// waitForWork blocks until the source changes or the timeout passes. If rows are waiting for an
// operator or a target, it also returns soon after a commit to the log.
func (in *Intake) waitForWork(ctx context.Context, timeout time.Duration, commits <-chan struct{}) {
	waitsForLog := in.importer.hasHeldRows() || in.remover.waitsForLogCommit()
	if !waitsForLog {
		in.waitForSource(ctx, timeout, in.lag)
		return
	}

	// The source's wait can only be ended through its context, so a commit cancels that context.
	ctx, cancel := context.WithCancel(ctx)
	committed := make(chan bool, 1)
	go func() {
		select {
		case <-commits:
			retry.Sleep(ctx, retryDelay) // Debounce, because a busy log commits all the time.
			cancel()
			committed <- true
		case <-ctx.Done():
			committed <- false
		}
	}()

	in.waitForSource(ctx, timeout, in.lag)
	cancel()
	if <-committed {
		in.onLogCommit()
	}
}

// waitForSource blocks until the source changes or the timeout passes, which may be noTimeout. The
// observer is nil after a failed step.
func (in *Intake) waitForSource(ctx context.Context, timeout time.Duration, observer WaitObserver) {
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	in.source.Wait(ctx, observer)
}

// step does a bounded amount of each of the intake's jobs: it imports new rows, audits the rows
// behind the cursor for changes, retries held rows, and deletes finished rows. It returns how long
// the intake may sleep if neither the source nor the log changes, which may be noTimeout.
func (in *Intake) step(ctx context.Context) (idleTime time.Duration, err error) {
	if !in.hasBegun {
		if err := in.begin(ctx); err != nil {
			return 0, err
		}
	}

	// If the import fails but the source is readable, the step continues, because the audit and the
	// retries may free the space that the import needs.
	importErr := in.importer.step(ctx)
	importFailed := importErr != nil
	if importFailed && in.isUnreadable(importErr) {
		return 0, importErr
	}

	// The audit waits while the import works through a backlog, unless the ledger lacks old rows.
	var auditErr, releaseErr error
	mayAudit := !in.importer.needsRead || importFailed || in.record.current().needsBackfill()
	if mayAudit {
		auditErr = in.importer.auditStep(ctx)
	}

	// The releaser retries held rows, and needs their ledger entries. Old versions of outlog had no
	// ledger, so after an upgrade the first audit must add the entries.
	isLedgerUpgraded := in.record.current().legacyThrough == 0
	if isLedgerUpgraded {
		releaseErr = in.releaser.step(ctx)
	}
	if err := cmp.Or(importErr, auditErr, releaseErr); err != nil {
		in.importer.requestRead()
		return 0, err
	}

	// Rows are removed only when the import has caught up.
	if in.importer.needsRead {
		return 0, nil
	}
	err = in.remover.step(ctx, in.importer.lastRead.sharedReason)
	if err != nil {
		in.importer.requestRead()
	}
	return in.timeUntilWork(), err
}

// isUnreadable reports whether a failed import means that the other jobs cannot use the source
// either.
func (in *Intake) isUnreadable(err error) bool {
	wasNeverRead := in.importer.lastRead.resolvedPath == ""
	return wasNeverRead || errors.Is(err, ErrAbsent) || errors.Is(err, ErrBusy) || errors.Is(err, errCopy)
}

// timeUntilWork returns the time until the next scheduled work, or noTimeout if none is scheduled.
func (in *Intake) timeUntilWork() time.Duration {
	if in.importer.needsRead || in.releaser.isRequested {
		return 0
	}

	var waits []time.Duration
	for _, p := range []*passSchedule{&in.importer.audit, &in.remover.schedule} {
		if wait, ok := p.timeUntilStep(); ok {
			waits = append(waits, max(wait, 0))
		}
	}
	if len(waits) == 0 {
		return noTimeout
	}
	return slices.Min(waits)
}
