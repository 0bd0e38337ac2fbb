package intake

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/sqlcode"
)

// remover deletes finished rows while the intake runs, one step at a time.
type remover struct {
	dependencies
	record *recordKeeper
	status *statusTracker
	passSchedule
	sweep ledgerSweep
	// outdatedProof is the group's last proof from before the pass, and proving runs the one that the intake has begun.
	outdatedProof *proofAttempt
	proving       sync.WaitGroup
	blockedDelay  time.Duration // grows each time a pass is blocked; otherwise 0
	recentRows    int64         // imported or deleted since the last pass began
}

// recordImport notes rows that have entered the ledger.
func (r *remover) recordImport(rows int64) {
	r.isRequested = true
	r.countRows(rows)
}

// countRows notes imported or deleted rows, and hurries the next pass once they are many.
func (r *remover) countRows(rows int64) {
	r.recentRows += rows
	if r.recentRows >= rowsToResetBackoff {
		r.resetBackoff()
	}
}

// step does one step of a removal, if one is due. What keeps it from deleting rows is
// reported in the status, and does not stop the import.
func (r *remover) step(ctx context.Context, sharedReason string) error {
	if !r.opts.allowsRemoval(sharedReason) {
		r.isRequested, r.isRunning = false, false
		r.status.update(func(s *Status) { s.Stuck = nil })
		return nil
	}

	if !r.isRunning {
		r.sweep.isDone = true
	}
	if !r.startStep() {
		return nil
	}
	if r.sweep.isDone {
		r.sweep, r.recentRows = newLedgerSweep(nil), 0
		r.outdatedProof = r.opts.Group.prover.latestAttempt()
	}

	rows, again, blocked := r.nextFinishedRows(ctx)
	if again > 0 {
		r.nextStepAt = time.Now().Add(again)
		return nil
	}
	if blocked != nil && !sqlcode.IsDamaged(blocked) {
		r.finish(0)
		r.isRequested = true
		return blocked
	}

	var deleted int64
	if blocked == nil {
		deleted, blocked = r.record.current().removeRows(ctx, r.db, r.source, rows)
	}
	var err error
	r.status.update(func(s *Status) {
		s.Removed += deleted
		s.Swept = s.Swept || (blocked == nil && r.sweep.isDone)
		switch {
		case deleted > 0, blocked == nil && r.sweep.isDone: // before the end of a pass, a later step may still be blocked
			s.Stuck = nil
		case blocked != nil:
			since := cmp.Or(s.Stuck, &Stuck{Since: time.Now()}).Since
			s.Stuck = &Stuck{Since: since, Rows: len(rows), Reason: blocked.Error(), Unshared: errors.Is(blocked, ErrLocksNotShared)}
		}
	})

	switch {
	case blocked != nil:
		if deleted > 0 {
			r.blockedDelay = 0
		}
		r.blockedDelay = min(max(2*r.blockedDelay, minRemovalInterval), maxBlockedRemovalDelay)
		r.finish(r.blockedDelay)
		r.isRequested = true
	case r.sweep.isDone:
		r.blockedDelay = 0
		r.sweep.unfinishedAggregates, r.sweep.proof = nil, nil
		r.outdatedProof = nil
		r.finish(minRemovalInterval)
		r.increaseBackoff(minRemovalInterval)
		err = r.updateLegacyBacklog(ctx)
	case len(rows) > 0:
		r.nextStepAt = time.Now().Add(removalStepPause)
	}
	r.countRows(deleted)
	return err
}

// nextFinishedRows returns the next rows of the running pass, or how long it has to wait for its proof.
func (r *remover) nextFinishedRows(ctx context.Context) (rows []RowRef, again time.Duration, err error) {
	if r.sweep.proof == nil {
		a, again := r.opts.Group.prover.awaitNewer(ctx, r.db, r.outdatedProof, &r.proving)
		if a == nil {
			return nil, again, nil
		}
		if a.err != nil {
			return nil, 0, a.err
		}
		r.sweep.proof = a.proof
	}

	startedAt := time.Now()
	rows, err = r.sweep.nextFinishedRows(ctx, r.db, r.record.current())
	if len(rows) == 0 { // deleting is useful work, and earns no pause
		r.addCost(startedAt, r.sweep.examined)
	}
	return rows, 0, err
}

// updateLegacyBacklog updates whether events from before the upgrade to format 2 are unfinished.
func (r *remover) updateLegacyBacklog(ctx context.Context) error {
	if r.record.current().legacyHead == 0 {
		return nil
	}
	waits, err := r.record.current().hasLegacyBacklog(ctx, private.Reader(r.db))
	if err != nil {
		return err
	}

	r.sweep.hasWaitingRows = r.sweep.hasWaitingRows || waits
	r.status.update(func(s *Status) { s.Unprotected = waits })
	if waits {
		return nil
	}

	return r.record.clearLegacyBacklog(ctx)
}
