package run

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/source/intake"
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

func preconditionsPath(database string) string { return database + ".stakes" }

// ReadPreconditions returns the stored recovery preconditions of a log, or nil if they are unknown.
func ReadPreconditions(database string) *RecoveryPreconditions {
	var facts RecoveryPreconditions
	if readJSON(preconditionsPath(database), &facts) != nil {
		return nil
	}
	return &facts
}

// RefreshPreconditions updates the stored preconditions after a command has changed the log. It
// does nothing if none are stored yet, because only the service knows whether a table keeps its
// rows.
func RefreshPreconditions(ctx context.Context, db *store.DB) error {
	previous := ReadPreconditions(db.Path())
	if previous == nil {
		return nil
	}
	return updatePreconditions(ctx, db, previous, previous.KeepsRows)
}

// updatePreconditions reads the preconditions from the log, and stores them if they have changed.
// previous is the stored value, or nil.
func updatePreconditions(ctx context.Context, db *store.DB, previous *RecoveryPreconditions, keepsAnyRows bool) error {
	current, err := queryPreconditions(ctx, db)
	if err != nil {
		return err
	}
	current.KeepsRows = keepsAnyRows
	if previous != nil && reflect.DeepEqual(*previous, current) {
		return nil
	}

	// Prove fails if the log may be damaged. Such a log may have lost a fact, for example that a
	// target is paused. So it may add to the stored facts, but not remove any.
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
func queryPreconditions(ctx context.Context, db *store.DB) (RecoveryPreconditions, error) {
	reader := private.Reader(db)
	targets, targetsErr := consumerstate.Names(ctx, reader)
	paused, pausedErr := store.All(ctx, reader, scanText, `SELECT name FROM outlog_consumers WHERE paused ORDER BY name`)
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

// keepsRows reports whether an outbox table keeps its delivered rows. While this run has no
// evidence either way, it returns the stored answer, keptBefore.
func keepsRows(status intake.Status, keptBefore bool) bool {
	switch {
	case status.LastRow == 0:
		// If the intake is following the table, the table is empty. Otherwise it may just be
		// unread.
		return keptBefore && status.State != intake.Following
	case !status.RemovesRows:
		return true
	case status.BlockedRemoval != nil:
		return keptBefore || status.BlockedRemoval.LocksNotShared || isRemovalStalled(status.BlockedRemoval)
	}
	return keptBefore && !status.HasSwept
}

// watchPreconditions keeps the stored preconditions up to date until ctx ends, and then saves them
// once more.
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
