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
	s := Stakes{Kept: kept}
	var errs [5]error
	s.Targets, errs[0] = consumerstate.Names(ctx, private.Reader(db))
	s.Paused, errs[1] = store.All(ctx, private.Reader(db), scanText, `SELECT name FROM outlog_consumers WHERE paused ORDER BY name`)
	s.Skipped, errs[2] = intake.HasSkippedRows(ctx, private.Reader(db))
	s.Headquarters, errs[3] = headquarters.IsHeadquarters(ctx, private.Reader(db))
	s.Rowless, errs[4] = intake.HasEventsWithoutRows(ctx, private.Reader(db))
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	if before != nil && reflect.DeepEqual(*before, s) {
		return nil
	}
	if _, err := intake.Prove(ctx, db); err != nil { // a damaged log may have lost a pause, so it can only add to them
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
	err := storeStakes(ctx, db, before, r.anyKeepsRows(before != nil && before.Kept))
	if err != nil {
		r.log.Debug("the facts for a recovery are not stored yet", "error", err)
	}
	return err == nil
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
		return before || s.BlockedRemoval.LocksNotShared || (s.BlockedRemoval.Rows >= stuckRows && time.Since(s.BlockedRemoval.Since) >= stuckPatience)
	}
	return before && !s.HasSwept
}

// watchPreconditions keeps the stored preconditions up to date until ctx ends, and then saves them
// once more.
func (r *Runner) watchStakes(ctx context.Context) {
	commits, stop := r.node.Store().SubscribeAll()
	defer stop()
	defer r.noteStakes(context.WithoutCancel(ctx))
	hasReadLog := false // since its last commit
	for rest := time.Second; retry.Sleep(ctx, rest); {
		began := time.Now()
		stakes := ReadStakes(r.node.Store().Path())
		isCurrent := hasReadLog && stakes != nil && stakes.Kept == r.anyKeepsRows(stakes.Kept)
		if !isCurrent {
			hasReadLog = r.noteStakes(ctx)
		}
		rest = min(max(time.Second, 50*time.Since(began)), time.Minute) // the cost grows with the backlog
		select {
		case <-commits:
			hasReadLog = false
		case <-time.After(time.Minute): // rows that stay cause no commit
		case <-ctx.Done():
		}
	}
}
