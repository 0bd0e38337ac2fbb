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

// A statement, a pass that deletes rows or the daily check makes the log suspect. Only a check of the whole
// file condemns it, because SQLite reports a read that fails for a moment as damage too. A file that passes is sound.

const (
	// The whole log is checked once a day. The first check comes sooner, so that a machine that is
	// switched off each night gets one.
	firstCheck = time.Hour
	checkEvery = 24 * time.Hour
	// A suspect log is examined after examineSoonest, and then after twice as long each time, up to examineLatest.
	examineSoonest = 5 * time.Second
	examineLatest  = time.Hour
)

// integrity is what a node knows about damage. The note on the disk says the same to other processes, if it can be written.
type integrity struct {
	note    atomic.Pointer[damage.Note] // nil while the log is sound
	excused atomic.Pointer[error]       // the error of a statement after which the file has passed
}

// damageNote returns why the log may be damaged, or nil.
func (n *Node) damageNote() *damage.Note {
	if note := n.integrity.note.Load(); note != nil {
		return note
	}
	if note := damage.ReadNote(n.db.Path()); note != nil {
		return note
	}
	failed := n.failedStatement()
	if excused := n.integrity.excused.Load(); failed == nil || (excused != nil && errors.Is(failed, *excused)) {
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

// suspectDamage reports whether the last process has found the log damaged. An earlier version wrote no note.
func (n *Node) suspectDamage(open []health.Incident) bool {
	return slices.ContainsFunc(open, func(i health.Incident) bool { return i.Kind == health.Damaged })
}

// checkIntegrity looks for damage, and examines each suspicion, until ctx ends.
func (n *Node) checkIntegrity(ctx context.Context, wasDamaged bool) {
	if wasDamaged && n.damageNote() == nil {
		n.setNote(&damage.Note{Reason: "it was damaged before this start"})
	}
	var searching sync.WaitGroup
	defer searching.Wait()
	searching.Go(func() { n.searchForDamage(ctx) })
	wait, examined := examineSoonest, time.Now()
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
		wait, examined = min(2*wait, examineLatest), time.Now()
	}
}

// examine settles a suspicion, unless the file cannot be read.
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

// setNote stores a note, or removes it.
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

// searchForDamage looks at the unfinished events after the start, and reads the whole log every day.
func (n *Node) searchForDamage(ctx context.Context) {
	n.suspect(ctx, checkUnfinished(ctx, n.db))
	for wait := firstCheck; retry.Pause(ctx, wait); wait = checkEvery {
		n.suspect(ctx, health.FindDamage(ctx, private.Reader(n.db).DB, intake.Check))
	}
}

// checkUnfinished compares the parked rows with their tallies, and then with their indexes. An index that has
// lost a write deletes no row, but hides events that are due. The pause spares a short run that cost.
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
	if !retry.Pause(ctx, examineSoonest) {
		return nil
	}
	return health.CheckPages(ctx, private.Reader(db), "outlog_parked")
}

// suspect takes the result of a search.
func (n *Node) suspect(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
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
