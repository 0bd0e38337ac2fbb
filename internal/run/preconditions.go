package run

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/run/intake"
	"outlog/store"
)

// RecoveryPreconditions are the facts that decide whether a new log can replace a damaged log
// without loss. They are stored in a file next to the log, because a damaged log cannot be trusted
// to provide them.
type RecoveryPreconditions struct {
	Targets              []string `json:"targets"`
	PausedTargets        []string `json:"paused"`
	HasSkippedRows       bool     `json:"skipped"` // A table has rows that --from now has skipped.
	KeepsRows            bool     `json:"kept"`    // A table keeps its delivered rows.
	HasEventsWithoutRows bool     `json:"rowless"` // The row of an unfinished event is gone.
	IsHeadquarters       bool     `json:"headquarters"`
}

func preconditionsPath(database string) string { return datadir.Stakes.Of(database) }

// ReadPreconditions returns the stored recovery preconditions of a log, or nil if they are unknown.
func ReadPreconditions(database string) *RecoveryPreconditions {
	var facts RecoveryPreconditions
	if readJSON(preconditionsPath(database), &facts) != nil {
		return nil
	}
	return &facts
}

// RefreshPreconditions updates the file of recovery preconditions after a command has changed the
// log, for example by pausing a target. It does not create that file, because only the service
// knows one of the facts: whether an outbox table keeps its delivered rows.
func RefreshPreconditions(ctx context.Context, db *store.Engine) error {
	previous := ReadPreconditions(db.Path())
	if previous == nil {
		return nil
	}
	return updatePreconditions(ctx, db, previous, previous.KeepsRows)
}

// updatePreconditions reads the recovery preconditions from the log, and writes them to their file
// if they have changed. previous is the file's content, or nil. keepsAnyRows is the one fact that
// the log lacks: whether an outbox table keeps its delivered rows.
func updatePreconditions(ctx context.Context, db *store.Engine, previous *RecoveryPreconditions, keepsAnyRows bool) error {
	current, err := queryPreconditions(ctx, db)
	if err != nil {
		return err
	}
	current.KeepsRows = keepsAnyRows
	if previous != nil && reflect.DeepEqual(*previous, current) {
		return nil
	}

	// Prove serves only as an integrity check here. A log that fails it may have lost a fact, for
	// example that a target is paused. So keep all previous facts, and only add new ones.
	if _, err := intake.Prove(ctx, db); err != nil {
		if previous == nil {
			return err
		}
		current = current.union(*previous)
		if reflect.DeepEqual(*previous, current) {
			return nil
		}
	}
	return writeJSON(preconditionsPath(db.Path()), current)
}

// queryPreconditions reads all preconditions from the log except KeepsRows, which is not stored
// there.
func queryPreconditions(ctx context.Context, db *store.Engine) (RecoveryPreconditions, error) {
	reader := db.Reader()
	targets, targetsErr := consumerstate.Names(ctx, reader)
	paused, pausedErr := consumerstate.PausedNames(ctx, reader)
	hasSkippedRows, skippedErr := intake.HasSkippedRows(ctx, reader)
	isHeadquarters, fleetErr := headquarters.IsHeadquarters(ctx, reader)
	hasEventsWithoutRows, rowsErr := intake.HasEventsWithoutRows(ctx, reader)
	if err := errors.Join(targetsErr, pausedErr, skippedErr, fleetErr, rowsErr); err != nil {
		return RecoveryPreconditions{}, err
	}

	return RecoveryPreconditions{
		Targets:              targets,
		PausedTargets:        paused,
		HasSkippedRows:       hasSkippedRows,
		HasEventsWithoutRows: hasEventsWithoutRows,
		IsHeadquarters:       isHeadquarters,
	}, nil
}

// union combines two sets of facts, and keeps every obstacle to a recovery that either of them has.
func (p RecoveryPreconditions) union(other RecoveryPreconditions) RecoveryPreconditions {
	mergeNames := func(a, b []string) []string {
		all := append(append([]string{}, a...), b...)
		slices.Sort(all)
		return slices.Compact(all)
	}

	return RecoveryPreconditions{
		Targets:              mergeNames(p.Targets, other.Targets),
		PausedTargets:        mergeNames(p.PausedTargets, other.PausedTargets),
		HasSkippedRows:       p.HasSkippedRows || other.HasSkippedRows,
		KeepsRows:            p.KeepsRows || other.KeepsRows,
		HasEventsWithoutRows: p.HasEventsWithoutRows || other.HasEventsWithoutRows,
		IsHeadquarters:       p.IsHeadquarters || other.IsHeadquarters,
	}
}

// savePreconditions stores the running service's recovery preconditions, and reports whether that
// has succeeded.
func (r *Runner) savePreconditions(ctx context.Context) bool {
	db := r.node.Store()
	if db.Replaced() != nil {
		return false // The directory may hold a restored backup by now, which must not be changed.
	}

	previous := ReadPreconditions(db.Path())
	keptRowsBefore := previous != nil && previous.KeepsRows
	if err := updatePreconditions(ctx, db, previous, r.anyTableKeepsRows(keptRowsBefore)); err != nil {
		r.log.Debug("could not store the recovery preconditions yet", "error", err)
		return false
	}
	return true
}

// anyTableKeepsRows reports whether keepsRows is true for any outbox table.
func (r *Runner) anyTableKeepsRows(keptBefore bool) bool {
	return slices.ContainsFunc(r.allIntakes(), func(in *intake.Intake) bool {
		return keepsRows(in.Status(), keptBefore)
	})
}

// keepsRows reports whether delivered rows stay in an outbox table, so that a new log would send
// them again. keptBefore is the stored answer, which holds until this run has evidence against it.
func keepsRows(status intake.Status, keptBefore bool) bool {
	switch {
	case status.LastRow == 0:
		// No row was seen. That proves the table empty only if it is being read (Following).
		return keptBefore && status.State != intake.Following
	case !status.RemovesRows:
		return true
	case status.BlockedRemoval != nil:
		// Deleting fails at the moment. That counts only if the failure is a lasting one.
		return keptBefore || status.BlockedRemoval.LocksNotShared || isRemovalStalled(status.BlockedRemoval)
	}
	// Deleting works, but old rows may remain until one complete pass has ended.
	return keptBefore && !status.HasSwept
}

// watchPreconditions keeps the file of recovery preconditions up to date until ctx ends, and then
// saves it once more. The file is out of date after any commit to the log, and when an outbox table
// begins or ceases to keep its delivered rows.
func (r *Runner) watchPreconditions(ctx context.Context) {
	commits, stop := r.node.Store().SubscribeAll()
	defer stop()
	defer r.savePreconditions(context.WithoutCancel(ctx))

	savedSinceCommit := false
	pause := time.Second
	for retry.Sleep(ctx, pause) {
		startedAt := time.Now()
		stored := ReadPreconditions(r.node.Store().Path())
		isCurrent := savedSinceCommit && stored != nil && stored.KeepsRows == r.anyTableKeepsRows(stored.KeepsRows)
		if !isCurrent {
			savedSinceCommit = r.savePreconditions(ctx)
		}

		// The queries get slower as the backlog grows, so limit them to about 2% of the time.
		const pauseFactor = 50
		pause = min(max(time.Second, pauseFactor*time.Since(startedAt)), time.Minute)

		select {
		case <-commits:
			savedSinceCommit = false
		case <-time.After(time.Minute): // KeepsRows can change without a commit.
		case <-ctx.Done():
		}
	}
}
