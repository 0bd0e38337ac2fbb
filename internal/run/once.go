package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/admin/capturestate"
	"outlog/internal/admin/intakestate"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/engine/timers"
	"outlog/internal/health"
	"outlog/internal/run/claims"
	"outlog/internal/run/intake"
)

// Summary is the result of Runner.Once.
type Summary struct {
	Imported          int64 // Rows that have become events in this run.
	Invalid           int64 // Rows that cannot become events, including those of earlier runs.
	CaptureIncomplete bool  // At least one of the Tables could not be scanned.
	Tables            []capturestate.Table
	Targets           []TargetSummary
	ReadError         error    // The joined errors of the files that could not be read.
	ReplicaError      error    // Why the last commits are not in the replica.
	KeptRowsNotes     []string // One message for each file whose delivered rows could not be deleted.
}

// TargetSummary is the state of one target after Runner.Once.
type TargetSummary struct {
	Name        string
	IsPull      bool   // Workers fetch the target's events, so Once sends none.
	PauseReason string // empty unless the target is paused
	Delivered   int64  // Events that this run has delivered.
	Skipped     int64  // Events that the target's `when` has skipped in this run.

	// Failing, Dead and Waiting are the counts of delivery.Backlog, so they include earlier runs.
	Failing, Dead, Waiting int64

	// LastError is the first line of the error of this run's last attempt, if that attempt failed.
	LastError string

	isGone bool // Its receiver has paused it.
}

// OK reports whether every file was read, no row is invalid, every captured table was scanned, and
// no delivery is failing or dead. A target that was paused by a 410 response counts as failing.
// Pull targets are ignored.
func (s Summary) OK() bool {
	for _, t := range s.Targets {
		hasFailed := t.Failing > 0 || t.Dead > 0 || t.isGone
		if hasFailed && !t.IsPull {
			return false
		}
	}
	return s.ReadError == nil && s.Invalid == 0 && !s.CaptureIncomplete
}

// checkOnceSupported returns an error if the settings need a long-running process.
func (c *Config) checkOnceSupported() error {
	isInFleet := c.IsSite() || c.Hub != "" || c.IsSet("collect")
	if c.HasStream() || isInFleet {
		return errors.New("--once only delivers to targets, and cannot serve a stream or take part in a fleet; " +
			"run it with a configuration without nats, upstream, join, hub and collect")
	}
	if c.HoldDeliveries != nil && *c.HoldDeliveries {
		return errors.New("--once cannot hold deliveries, because it would never end while the replica is unreachable; " +
			"remove hold_deliveries, or run outlog as a service")
	}
	return nil
}

// Once implements `outlog run --once`: it imports the committed rows, attempts each due delivery
// once, prunes, and stops. It opens no port. The Runner must have been opened with Options.Once.
func (r *Runner) Once(ctx context.Context) (Summary, error) {
	runCtx, stop := r.untilJobsEnd(ctx)
	defer stop()
	r.stopping = runCtx.Done()

	// The node's start appends the runs that are due. A later one would be interrupted.
	release := r.node.Schedules().Hold()
	defer release()

	nodeDone := make(chan error, 1)
	go func() {
		nodeDone <- r.node.Run(runCtx)
		stop()
	}()

	summary, err := r.importAndDeliver(runCtx)
	r.targets.Release() // The workers' leases stay valid, as they do when the service stops.
	r.pruneRequests.RunRound(runCtx)
	if err := platform.EnsureReserve(r.node.Store().Path()); err != nil {
		r.log.Debug("no reserve for a full disk", "error", err)
	}
	summary.ReplicaError = r.node.FinishReplica(runCtx)

	stop()
	if nodeErr := <-nodeDone; nodeErr != nil {
		return summary, nodeErr
	}
	if ctx.Err() != nil {
		return summary, errors.New("the run was interrupted; the next run attempts the remaining deliveries")
	}
	return summary, err
}

// importAndDeliver imports all committed rows and captured changes, waits until each due delivery
// has been attempted, and deletes the delivered rows. The node must be running.
func (r *Runner) importAndDeliver(ctx context.Context) (summary Summary, err error) {
	if err := r.awaitTargets(ctx); err != nil {
		return summary, err
	}
	r.targets.RemoveEndedJobs(ctx)

	// A file or table that cannot be read must not block the events of the others.
	var readErr error
	importedThrough := r.node.Store().Now()
	for _, in := range r.intakes {
		readErr = errors.Join(readErr, in.Drain(ctx))
	}
	readErr = errors.Join(readErr, r.drainTenants(ctx))
	r.onSourcesStarted(ctx)

	captureIncomplete := false
	for _, c := range r.captures {
		complete, err := c.Drain(ctx)
		captureIncomplete = captureIncomplete || !complete
		if err != nil {
			return summary, err
		}
	}

	if err := timers.AppendDue(ctx, r.node.Log().Engine(), importedThrough); err != nil {
		return summary, err
	}
	if err := r.awaitDeliveries(ctx); err != nil {
		return summary, err
	}
	if err := r.deliverWaitingRuns(ctx); err != nil {
		return summary, err
	}
	r.logFilterWarnings(ctx)

	if summary, err = r.summarize(ctx); err != nil {
		return summary, err
	}
	summary.CaptureIncomplete = captureIncomplete
	summary.ReadError = readErr
	summary.KeptRowsNotes, err = r.removeDeliveredRows(ctx)
	r.savePreconditions(ctx)
	return summary, err
}

// awaitDeliveries waits until each target has attempted its due deliveries, up to the current end
// of the log. Workers fetch a pull target's events, so it only waits until such a target is
// running.
func (r *Runner) awaitDeliveries(ctx context.Context) error {
	head, err := r.Head(ctx)
	if err != nil {
		return err
	}

	for _, target := range r.currentConfig().Targets {
		if err := r.awaitTargetStart(ctx, target.Name); err != nil {
			return err
		}

		busy := !target.Describe().IsPull
		for busy {
			busy, err = r.hasAttemptsLeft(ctx, target.Name, head)
			if err != nil {
				return err
			}
			retry.Sleep(ctx, 5*time.Millisecond)
		}
	}
	return nil
}

// deliverWaitingRuns does the runs that were due at the start, but have waited for a new target or an earlier run.
func (r *Runner) deliverWaitingRuns(ctx context.Context) error {
	if len(r.currentConfig().Schedules) == 0 {
		return nil
	}

	r.node.Schedules().StepWaiting(ctx)
	return r.awaitDeliveries(ctx)
}

// drainTenants imports the rows of all tenants. Its error lists each tenant that could not be read.
// A tenant whose table has not been created yet is no error.
func (r *Runner) drainTenants(ctx context.Context) error {
	if err := r.beginTenants(ctx); err != nil {
		return err
	}
	if r.tenants == nil {
		return nil
	}

	var errs []error
	for _, in := range r.tenants.Intakes() {
		errs = append(errs, in.Drain(ctx))
	}

	reasons, err := r.tenantReasons(ctx)
	for _, reason := range reasons {
		errs = append(errs, fmt.Errorf("%s; %s", reason, reason.Advice))
	}
	return errors.Join(append(errs, err)...)
}

// removeDeliveredRows deletes the rows of delivered events from the application's files. It returns
// a message for each file in which such rows remain.
func (r *Runner) removeDeliveredRows(ctx context.Context) (messages []string, err error) {
	proof, err := intake.Prove(ctx, r.node.Store())
	if err != nil {
		return nil, err
	}

	for _, in := range r.allIntakes() {
		remaining, reason, err := in.RemoveFinishedRows(ctx, proof)
		if err != nil {
			return messages, err
		}
		if remaining > 0 {
			advice := ". " + trimAdvice
			if r.isClaimedByOther(in.Status().Source) {
				advice = "; " + claims.OtherDirAdvice
			} else if reason == in.Status().SharedReason {
				reason += ", and remove_rows is not true"
			}

			path := relativePath(in.Status().Source)
			rowsStay := human.Count(int64(remaining), "delivered row stays", "delivered rows stay")
			message := fmt.Sprintf("%s: %s in the table, because %s%s.", path, rowsStay, reason, advice)
			messages = append(messages, r.currentConfig().Redact(message))
		}
	}
	return messages, nil
}

// onceWriteOutageTimeout is how long Once waits for a log that cannot be written.
const onceWriteOutageTimeout = 30 * time.Second

// onceBackoffTimeout is how long Once waits for a target that backs off without any success, as it
// does when the receiver answers 429 to every request.
const onceBackoffTimeout = 5 * time.Second

// checkLogWorks returns an error if the log is damaged, or has been unwritable for too long. In both
// cases Runner.Once must give up, because its targets might never finish.
func (r *Runner) checkLogWorks() error {
	if since, cause := r.node.Store().Trouble(); cause != nil && time.Since(since) > onceWriteOutageTimeout {
		return fmt.Errorf("the log cannot be written: %w", cause)
	}
	return r.confirmedDamage()
}

// awaitTargetStart waits until a target's consumer is running. While it starts, the consumer stores
// its current `types`, and sets aside waiting events that no longer match. Without this wait,
// `--once` could exit before a paused target or a pull target has done so, because neither has
// deliveries to wait for.
func (r *Runner) awaitTargetStart(ctx context.Context, name string) error {
	for r.liveStatus(name).Engine.ActiveSince.IsZero() {
		if err := r.checkLogWorks(); err != nil {
			return err
		}
		if !retry.Sleep(ctx, time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

// hasAttemptsLeft reports whether `outlog run --once` should keep waiting for a target, which has
// to attempt its due events up to the position head. It gives up on a target that keeps backing off
// without any success.
func (r *Runner) hasAttemptsLeft(ctx context.Context, name string, head int64) (busy bool, err error) {
	if err := r.checkLogWorks(); err != nil {
		return false, err
	}

	status := r.liveStatus(name)
	backingOffSince := status.PausedSince
	hasBackedOffTooLong := !backingOffSince.IsZero() &&
		time.Since(backingOffSince) > onceBackoffTimeout &&
		time.Since(status.LastSuccessAt) > onceBackoffTimeout
	if hasBackedOffTooLong {
		return status.Running > 0, nil // Wait only for the requests in flight.
	}

	// The run's summary reads the in-memory counters, which are updated just after a result is
	// stored. So also wait until they show no request in flight.
	busy, err = delivery.IsBusy(ctx, r.reader, name, head, r.targets.DueBy)
	return busy || r.liveStatus(name).Running > 0, err
}

// liveStatus returns the in-memory status of a target's consumer, or the zero value if there is
// none.
func (r *Runner) liveStatus(name string) consumer.Status {
	for _, c := range r.node.Status().Consumers {
		if c.Name == name {
			return c
		}
	}
	return consumer.Status{}
}

// summarize counts what this run has done, and what is left.
func (r *Runner) summarize(ctx context.Context) (summary Summary, err error) {
	held, err := intakestate.CountHeld(ctx, r.node.Store())
	if err != nil {
		return summary, err
	}
	for _, count := range held {
		summary.Invalid += count.Dead
	}

	if summary.Tables, err = capturestate.List(ctx, r.reader); err != nil {
		return summary, err
	}
	for _, in := range r.allIntakes() {
		summary.Imported += in.Status().Imported
	}

	status, err := admin.ReadStatus(ctx, r.node.Store())
	if err != nil {
		return summary, err
	}
	for _, spec := range r.currentConfig().Targets {
		live := r.liveStatus(spec.Name)
		target := TargetSummary{
			Name:      spec.Name,
			IsPull:    spec.Describe().IsPull,
			Delivered: live.Applied,
			Skipped:   r.targets.Skipped(spec.Name),
			LastError: retry.FirstLine(live.LastFailure),
		}

		i := slices.IndexFunc(status.Consumers, func(other health.Consumer) bool { return other.Name == target.Name })
		if i >= 0 {
			backlog := status.Consumers[i]
			target.Waiting = backlog.Waiting
			target.Failing = backlog.Failing
			target.Dead = backlog.Dead
			if backlog.Paused {
				target.PauseReason = cmp.Or(backlog.PausedReason, "no reason given")
				target.isGone = backlog.PausedBy == parked.ByReceiver
			}
		}
		summary.Targets = append(summary.Targets, target)
	}
	return summary, nil
}
