package intake

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/sqlcode"
	"outlog/store"
)

// remover deletes finished rows while the intake runs, one step at a time.
type remover struct {
	*subject
	pass
	sweep sweep
	// outdated is the group's last proof from before the pass, and proving runs the one that the intake has begun.
	outdated *attempt
	proving  sync.WaitGroup
	pause    time.Duration // grows each time a pass is blocked; otherwise 0
	rows     int64         // imported or deleted since the last pass began
}

// imported notes rows that have entered the ledger.
func (r *remover) imported(rows int64) {
	r.wanted = true
	r.count(rows)
}

// count notes imported or deleted rows, and hurries the next pass once they are many.
func (r *remover) count(rows int64) {
	r.rows += rows
	if r.rows >= worthAPass {
		r.resetDelay()
	}
}

// removes reports whether the intake deletes finished rows.
func (r *remover) removes() bool {
	if r.opts.Remove != nil {
		return *r.opts.Remove
	}
	return r.seen.shared == ""
}

// step does one step of a removal, if one is due. What keeps it from deleting rows is
// reported in the status, and does not stop the import.
func (r *remover) step(ctx context.Context) error {
	if !r.removes() {
		r.wanted, r.running = false, false
		r.update(func(s *Status) { s.Stuck = nil })
		return nil
	}

	if !r.running {
		r.sweep.done = true
	}
	if !r.start() {
		return nil
	}
	if r.sweep.done {
		r.sweep, r.rows = newSweep(nil), 0
		r.outdated = r.opts.Group.prover.last()
	}

	rows, again, blocked := r.nextFinished(ctx)
	if again > 0 {
		r.due = time.Now().Add(again)
		return nil
	}
	if blocked != nil && !sqlcode.IsDamaged(blocked) {
		r.end(0)
		r.wanted = true
		return blocked
	}

	var deleted int64
	if blocked == nil {
		deleted, blocked = r.record.remove(ctx, r.db, r.source, rows)
	}
	var err error
	r.update(func(s *Status) {
		s.Removed += deleted
		s.Swept = s.Swept || (blocked == nil && r.sweep.done)
		switch {
		case deleted > 0, blocked == nil && r.sweep.done: // before the end of a pass, a later step may still be blocked
			s.Stuck = nil
		case blocked != nil:
			since := cmp.Or(s.Stuck, &Stuck{Since: time.Now()}).Since
			s.Stuck = &Stuck{Since: since, Rows: len(rows), Reason: blocked.Error(), Unshared: errors.Is(blocked, ErrUnshared)}
		}
	})

	switch {
	case blocked != nil:
		if deleted > 0 {
			r.pause = 0
		}
		r.pause = min(max(2*r.pause, removeMin), removeMax)
		r.end(r.pause)
		r.wanted = true
	case r.sweep.done:
		r.pause = 0
		r.sweep.unfinished, r.sweep.proof = nil, nil
		r.outdated = nil
		r.end(removeMin)
		r.slowDown(removeMin)
		err = r.checkBacklog(ctx)
	case len(rows) > 0:
		r.due = time.Now().Add(removePause)
	}
	r.count(deleted)
	return err
}

// nextFinished returns the next rows of the running pass, or how long it has to wait for its proof.
func (r *remover) nextFinished(ctx context.Context) (rows []Place, again time.Duration, err error) {
	if r.sweep.proof == nil {
		a, again := r.opts.Group.prover.after(ctx, r.db, r.outdated, &r.proving)
		if a == nil {
			return nil, again, nil
		}
		if a.err != nil {
			return nil, 0, a.err
		}
		r.sweep.proof = a.proof
	}

	began := time.Now()
	rows, err = r.sweep.finished(ctx, r.db, &r.record)
	if len(rows) == 0 { // deleting is useful work, and earns no pause
		r.charge(began, r.sweep.seen)
	}
	return rows, 0, err
}

// checkBacklog updates whether events from before the upgrade to format 2 are unfinished.
func (r *remover) checkBacklog(ctx context.Context) error {
	if r.record.legacyHead == 0 {
		return nil
	}
	waits, err := r.record.legacyBacklog(ctx, private.Reader(r.db))
	if err != nil {
		return err
	}

	r.sweep.waiting = r.sweep.waiting || waits
	r.update(func(s *Status) { s.Unprotected = waits })
	if waits {
		return nil
	}

	return r.change(ctx, func(tx *store.Tx, s *record) error {
		s.legacyHead = 0
		return s.save(ctx, tx)
	})
}
