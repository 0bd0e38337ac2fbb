package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/base/sqlcode"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/internal/source/intake"
	"outlog/store"
)

// Damage is detected in two steps. A failed statement, a check before rows are deleted, or the
// daily scan raises a suspicion. A check of the whole file then confirms or dismisses it. The
// second step is needed because SQLite also reports a transient read error as corruption.

const (
	// The whole log is checked once a day. The first check comes sooner, so that a machine that is
	// switched off each night gets one.
	firstCheck = time.Hour
	checkEvery = 24 * time.Hour

	// The delay before a suspicion is checked doubles with each check, within these bounds.
	examineSoonest = 5 * time.Second
	examineLatest  = time.Hour
)

// integrityState is what the node knows about damage to the log.
type integrity struct {
	// marker is nil unless damage is suspected. It is also written to disk for other processes, but
	// that write may fail.
	note atomic.Pointer[damage.Note]

	// dismissedErr is a corruption error that a check of the whole file has since disproved.
	excused atomic.Pointer[error]
}

// suspectedDamage returns why the log may be damaged, or nil if there is no suspicion.
func (n *Node) damageNote() *damage.Note {
	if note := n.integrity.note.Load(); note != nil {
		return note
	}
	if note := damage.ReadNote(n.db.Path()); note != nil {
		return note
	}

	failed := n.failedStatement()
	if failed == nil {
		return nil
	}
	if excused := n.integrity.excused.Load(); excused != nil && errors.Is(failed, *excused) {
		return nil
	}
	return &damage.Note{Reason: failed.Error()}
}

// failedStatement returns the latest error with which SQLite has reported damage, or nil.
func (n *Node) failedStatement() error {
	risks := n.db.Risks()
	if i := slices.IndexFunc(risks, sqlcode.IsDamaged); i >= 0 {
		return risks[i]
	}
	return nil
}

// hasDamageIncident reports whether the previous process left an open incident about damage. That
// is the only trace from earlier releases, which wrote no damage marker.
func (n *Node) suspectDamage(open []health.Incident) bool {
	return slices.ContainsFunc(open, func(i health.Incident) bool { return i.Kind == health.Damaged })
}

// monitorIntegrity scans the log for damage, and checks each suspicion, until ctx ends.
func (n *Node) checkIntegrity(ctx context.Context, wasDamaged bool) {
	if wasDamaged && n.damageNote() == nil {
		n.setNote(&damage.Note{Reason: "it was damaged before this start"})
	}

	var searching sync.WaitGroup
	defer searching.Wait()
	searching.Go(func() { n.searchForDamage(ctx) })

	wait := examineSoonest
	examined := time.Now()
	for ctx.Err() == nil {
		note := n.damageNote()
		if note == nil {
			retry.Pause(ctx, examineSoonest)
			continue
		}
		n.setNote(note)

		if time.Since(examined) > examineLatest {
			wait = examineSoonest
		}
		if retry.Pause(ctx, wait) {
			n.examine(ctx)
		}
		wait = min(2*wait, examineLatest)
		examined = time.Now()
	}
}

// confirmOrDismissDamage checks the whole file. If the check cannot run, the suspicion remains.
func (n *Node) examine(ctx context.Context) {
	failed := n.failedStatement()
	found, err := health.Examine(ctx, n.db.Path(), intake.Check)

	log := n.opts.logger("health")
	switch {
	case ctx.Err() != nil:
		return
	case err != nil:
		log.Warn("could not check the log for damage", "error", err)
	case found != nil:
		n.setNote(&damage.Note{Reason: found.Error(), Confirmed: true})
	default:
		log.Info("the log has passed a check of the whole file")
		n.integrity.excused.Store(&failed)
		n.setNote(nil)
	}
}

// setDamageMarker stores the marker on disk and in memory. A nil marker removes the stored one.
func (n *Node) setNote(note *damage.Note) {
	var err error
	if note == nil {
		err = damage.Dismiss(n.db.Path())
	} else if stored := damage.ReadNote(n.db.Path()); stored == nil || *stored != *note {
		err = note.Write(n.db.Path())
	}
	if err != nil {
		n.opts.logger("health").Warn("could not store whether the log is damaged", "error", err)
	}

	n.integrity.note.Store(note)
}

// scanForDamage checks the parked events once after the start, and then the whole log every day.
func (n *Node) searchForDamage(ctx context.Context) {
	n.suspect(ctx, checkUnfinished(ctx, n.db))
	for wait := firstCheck; retry.Pause(ctx, wait); wait = checkEvery {
		n.suspect(ctx, health.FindDamage(ctx, private.Reader(n.db).DB, intake.Check))
	}
}

// checkParkedEvents compares the parked events with their control totals, and then with their
// indexes. An index that has lost a write would hide events that are due.
func checkUnfinished(ctx context.Context, db *store.DB) error {
	tallied, err := delivery.HasTallies(ctx, private.Reader(db))
	if err != nil {
		return err
	}
	if !tallied {
		return nil
	}

	if _, err := delivery.ProveNow(ctx, db); err != nil {
		return err
	}

	// The index check is expensive, and the pause lets a short-lived process skip it.
	if !retry.Pause(ctx, examineSoonest) {
		return nil
	}
	return health.CheckPages(ctx, private.Reader(db), "outlog_parked")
}

// recordScanResult raises a suspicion if a scan has found damage, and logs any other error.
func (n *Node) suspect(ctx context.Context, err error) {
	if err == nil {
		return
	}
	if ctx.Err() != nil {
		return
	}
	if !sqlcode.IsDamaged(err) {
		n.opts.logger("health").Warn("could not check the log for damage", "error", err)
		return
	}

	if n.damageNote() == nil {
		n.setNote(&damage.Note{Reason: err.Error()})
	}
}
