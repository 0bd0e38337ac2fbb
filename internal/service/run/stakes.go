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
type Stakes struct {
	Targets      []string `json:"targets"`
	Paused       []string `json:"paused"`
	Skipped      bool     `json:"skipped"` // A table has rows that --from now has skipped.
	Kept         bool     `json:"kept"`    // A table keeps its delivered rows.
	Rowless      bool     `json:"rowless"` // The row of an unfinished event is gone.
	Headquarters bool     `json:"headquarters"`
}

func stakesPath(database string) string { return database + ".stakes" }

// ReadPreconditions returns the stored recovery preconditions of a log, or nil if they are unknown.
func ReadStakes(database string) *Stakes {
	var s Stakes
	if readJSON(stakesPath(database), &s) != nil {
		return nil
	}
	return &s
}

// RefreshPreconditions updates the stored preconditions after a command has changed the log. It
// does nothing if none are stored yet, because only the service knows whether a table keeps its
// rows.
func StoreStakes(ctx context.Context, db *store.DB) error {
	before := ReadStakes(db.Path())
	if before == nil {
		return nil
	}
	return storeStakes(ctx, db, before, before.Kept)
}

// updatePreconditions reads the preconditions from the log, and stores them if they have changed.
// previous is the stored value, or nil.
func storeStakes(ctx context.Context, db *store.DB, before *Stakes, kept bool) error {
	s, err := queryPreconditions(ctx, db)
	if err != nil {
		return err
	}
	s.Kept = kept
	if before != nil && reflect.DeepEqual(*before, s) {
		return nil
	}

	// Prove fails if the log may be damaged. Such a log may have lost a fact, for example that a target
	// is paused. So it may add to the stored facts, but not remove any.
	if _, err := intake.Prove(ctx, db); err != nil {
		if before == nil {
			return err
		}
		s = s.union(*before)
		if reflect.DeepEqual(*before, s) {
			return nil
		}
	}
	return writeJSON(stakesPath(db.Path()), s)
}

// queryPreconditions reads all preconditions from the log except KeepsRows, which is not stored
// there.
func queryPreconditions(ctx context.Context, db *store.DB) (Stakes, error) {
	reader := private.Reader(db)
	targets, targetsErr := consumerstate.Names(ctx, reader)
	paused, pausedErr := store.All(ctx, reader, scanText, `SELECT name FROM outlog_consumers WHERE paused ORDER BY name`)
	hasSkippedRows, skippedErr := intake.HasSkippedRows(ctx, reader)
	isHeadquarters, fleetErr := headquarters.IsHeadquarters(ctx, reader)
	hasEventsWithoutRows, rowsErr := intake.HasEventsWithoutRows(ctx, reader)
	if err := errors.Join(targetsErr, pausedErr, skippedErr, fleetErr, rowsErr); err != nil {
		return Stakes{}, err
	}

	return Stakes{
		Targets:      targets,
		Paused:       paused,
		Skipped:      hasSkippedRows,
		Rowless:      hasEventsWithoutRows,
		Headquarters: isHeadquarters,
	}, nil
}

func (s Stakes) union(other Stakes) Stakes {
	both := func(a, b []string) []string {
		all := append(append([]string{}, a...), b...)
		slices.Sort(all)
		return slices.Compact(all)
	}

	return Stakes{
		Targets:      both(s.Targets, other.Targets),
		Paused:       both(s.Paused, other.Paused),
		Skipped:      s.Skipped || other.Skipped,
		Kept:         s.Kept || other.Kept,
		Rowless:      s.Rowless || other.Rowless,
		Headquarters: s.Headquarters || other.Headquarters,
	}
}

// savePreconditions stores the running service's recovery preconditions, and reports whether that
// has succeeded.
func (r *Runner) noteStakes(ctx context.Context) bool {
	db := r.node.Store()
	if db.Replaced() != nil {
		return false // The directory may hold a restored backup by now, which must not be changed.
	}

	before := ReadStakes(db.Path())
	keptRowsBefore := before != nil && before.Kept
	if err := storeStakes(ctx, db, before, r.anyKeepsRows(keptRowsBefore)); err != nil {
		r.log.Debug("could not store the recovery preconditions yet", "error", err)
		return false
	}
	return true
}

// anyTableKeepsRows reports whether keepsRows is true for any outbox table.
func (r *Runner) anyKeepsRows(before bool) bool {
	return slices.ContainsFunc(r.allIntakes(), func(in *intake.Intake) bool {
		return keepsRows(in.Status(), before)
	})
}

// keepsRows reports whether an outbox table keeps its delivered rows. While this run has no
// evidence either way, it returns the stored answer, keptBefore.
func keepsRows(s intake.Status, before bool) bool {
	switch {
	case s.LastRow == 0:
		// If the intake is following the table, the table is empty. Otherwise it may just be unread.
		return before && s.State != intake.Following
	case !s.RemovesRows:
		return true
	case s.BlockedRemoval != nil:
		return before || s.BlockedRemoval.LocksNotShared || isRemovalStalled(s.BlockedRemoval)
	}
	return before && !s.HasSwept
}

// watchPreconditions keeps the stored preconditions up to date until ctx ends, and then saves them
// once more.
func (r *Runner) watchStakes(ctx context.Context) {
	commits, stop := r.node.Store().SubscribeAll()
	defer stop()
	defer r.noteStakes(context.WithoutCancel(ctx))

	savedSinceCommit := false
	pause := time.Second
	for retry.Sleep(ctx, pause) {
		began := time.Now()
		stored := ReadStakes(r.node.Store().Path())
		isCurrent := savedSinceCommit && stored != nil && stored.Kept == r.anyKeepsRows(stored.Kept)
		if !isCurrent {
			savedSinceCommit = r.noteStakes(ctx)
		}

		// The queries get slower as the backlog grows, so limit them to about 2% of the time.
		const pauseFactor = 50
		pause = min(max(time.Second, pauseFactor*time.Since(began)), time.Minute)

		select {
		case <-commits:
			savedSinceCommit = false
		case <-time.After(time.Minute): // KeepsRows can change without a commit.
		case <-ctx.Done():
		}
	}
}
