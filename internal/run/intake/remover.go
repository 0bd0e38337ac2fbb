package intake

import (
	"context"
	"errors"
	"sync"
	"time"

	"outlog/internal/base/sqlcode"
	"outlog/internal/engine/delivery"
)

// remover deletes finished rows while the intake runs. Each pass first gets a new proof of which
// events are finished, and then sweeps the ledger in steps, so that imports continue meanwhile.
type remover struct {
	dependencies
	record *recordKeeper
	status *statusTracker

	schedule     passSchedule
	failureDelay time.Duration // It doubles with each pass that cannot delete rows.
	recentRows   int64         // The rows that were imported or deleted since the last pass began.

	outdatedProof *proofAttempt  // The group's latest proof when the pass began.
	proving       sync.WaitGroup // It tracks the proofs that this remover has started.
	sweep         *ledgerSweep   // nil until the pass has its proof

	// sweptProof is the proof of the last pass, if a sweep with an equal proof would be in vain. Many
	// commits finish no event, and a sweep costs several times as much as a proof.
	sweptProof *delivery.Proof

	// hasWaitingRows is true if the latest pass has met unfinished events, so a commit to the log
	// may give the next pass work.
	hasWaitingRows bool
}

// requestPass requests a pass because the ledger may have changed.
func (r *remover) requestPass() {
	r.sweptProof = nil
	if r.sweep != nil {
		r.sweep.mayDiffer = true
	}
	r.schedule.request()
}

// recordImport requests a pass for rows that have entered the ledger.
func (r *remover) recordImport(rows int64) {
	r.requestPass()
	r.countRows(rows)
}

// countRows counts imported or deleted rows. Once they are many, the next pass comes sooner.
func (r *remover) countRows(rows int64) {
	r.recentRows += rows
	if r.recentRows >= rowsToResetBackoff {
		r.schedule.resetBackoff()
	}
}

// onLogCommit requests a pass if the commit may have finished a row's event. A running pass is not
// enough, because its proof may be older than the commit.
func (r *remover) onLogCommit() {
	if r.hasWaitingRows || r.schedule.isRunning {
		r.schedule.request()
	}
}

// waitsForLogCommit reports whether rows are waiting, and no further pass is requested for them
// yet.
func (r *remover) waitsForLogCommit() bool { return r.hasWaitingRows && !r.schedule.isRequested }

// waitForProof blocks until no proof that the remover has started is running.
func (r *remover) waitForProof() { r.proving.Wait() }

// step deletes the next batch of finished rows from the application's table, if it is time to.
// sharedReason says why the application may still need the rows, or is "". A damaged log or a
// failed deletion must not stop the import, so step reports those in the status, and returns nil.
func (r *remover) step(ctx context.Context, sharedReason string) error {
	if !r.opts.allowsRemoval(sharedReason) {
		r.schedule.cancel()
		r.status.clearBlockedRemoval()
		return nil
	}

	isNewPass := !r.schedule.isRunning
	if !r.schedule.startStep() {
		return nil
	}
	if isNewPass {
		r.beginPass()
	}

	rows, proofDelay, err := r.nextFinishedRows(ctx)
	if sqlcode.IsDamaged(err) {
		const finished, deleted = 0, 0
		r.status.recordFailedRemoval(finished, deleted, err)
		r.retryPassLater(deleted)
		return nil
	}
	if err != nil { // Abandon this pass through the ledger, and request a new one.
		r.schedule.finish(0 /* minCooldown */)
		r.schedule.request()
		return err
	}
	if proofDelay > 0 { // It is not known yet which events are finished.
		r.schedule.delayNextStep(proofDelay)
		return nil
	}
	return r.deleteRows(ctx, rows)
}

func (r *remover) beginPass() {
	r.sweep = nil
	r.hasWaitingRows = false
	r.recentRows = 0
	r.outdatedProof = r.opts.Group.prover.latestAttempt()
}

// nextFinishedRows returns the next rows that may be deleted. A pass through the ledger first needs
// a proof of which events are finished, which is computed in the background. Until that is ready,
// it returns no rows, and in proofDelay when to ask again.
func (r *remover) nextFinishedRows(ctx context.Context) (rows []RowRef, proofDelay time.Duration, err error) {
	if r.sweep == nil {
		attempt, delay := r.opts.Group.prover.awaitNewer(ctx, r.db, r.outdatedProof, &r.proving)
		if attempt == nil {
			return nil, delay, nil
		}
		if attempt.err != nil {
			return nil, 0, attempt.err
		}
		r.sweep = newLedgerSweep(attempt.proof)
		if r.sweptProof != nil && r.sweptProof.Equal(attempt.proof) {
			r.sweep.isDone = true
			r.hasWaitingRows = true
			return nil, 0, nil
		}
		r.sweptProof = nil
	}

	startedAt := time.Now()
	rows, err = r.sweep.nextFinishedRows(ctx, r.db, r.record.current())
	r.hasWaitingRows = r.sweep.hasWaitingRows
	if len(rows) == 0 { // Time that was spent in vain lengthens the pause before the next pass.
		r.schedule.addCost(startedAt, r.sweep.examined)
	}
	return rows, 0, err
}

// deleteRows deletes a batch of finished rows, and schedules the next batch, or the next pass
// through the ledger. A failed deletion must not stop the import, so it goes only into the status.
func (r *remover) deleteRows(ctx context.Context, rows []RowRef) error {
	deleted, err := r.record.current().removeRows(ctx, r.db, r.source, rows)
	if errors.Is(err, errBackupKeepsRows) { // That is no failure, so the status does not report it.
		r.retryPassLater(deleted)
		return nil
	}
	if err != nil {
		r.status.recordFailedRemoval(len(rows), deleted, err)
		r.retryPassLater(deleted)
		return nil
	}
	r.status.recordRemoval(deleted, r.sweep.isDone)

	if r.sweep.isDone {
		err = r.finishPass(ctx)
	} else if len(rows) > 0 {
		r.schedule.delayNextStep(removalStepPause)
	}
	r.countRows(deleted) // This comes last, because it may cancel the backoff that finishPass has set.
	return err
}

// retryPassLater schedules another attempt after deleting rows has failed. The delay doubles from
// 1 s up to 10 s, and starts over if some rows were deleted before the failure.
func (r *remover) retryPassLater(deleted int64) {
	if deleted > 0 {
		r.failureDelay = 0
	}
	r.failureDelay = min(max(2*r.failureDelay, minRemovalInterval), maxRemovalFailureDelay)

	r.schedule.finish(r.failureDelay)
	r.schedule.request()
	r.countRows(deleted)
}

// finishPass ends a successful pass through the ledger. It frees the pass's memory, and sets the
// pause before the next pass.
func (r *remover) finishPass(ctx context.Context) error {
	if r.sweep.hasWaitingRows && !r.sweep.mayDiffer {
		r.sweptProof = r.sweep.proof
	}
	r.sweep = nil
	r.outdatedProof = nil
	r.failureDelay = 0

	r.schedule.finish(minRemovalInterval)
	r.schedule.increaseBackoff(minRemovalInterval)
	return r.updateLegacyBacklog(ctx)
}

// updateLegacyBacklog reports in the status whether events from an early release are unfinished.
// That release may have deleted their rows, so the log may have the only copy. legacyHead is the
// last position of these events. It is cleared once all are finished, which ends the checks.
func (r *remover) updateLegacyBacklog(ctx context.Context) error {
	record := r.record.current()
	if record.legacyHead == 0 {
		return nil
	}
	hasBacklog, err := record.hasLegacyBacklog(ctx, r.reader)
	if err != nil {
		return err
	}

	r.status.setLegacyBacklog(hasBacklog)
	if hasBacklog {
		r.hasWaitingRows = true // A later commit must trigger this check again.
		return nil
	}
	return r.record.clearLegacyBacklog(ctx)
}
