package intake

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"outlog/internal/upkeep/delivery"
	"outlog/store"
)

// A row is deleted only when its event was offered (offered.go) and is finished: every target, the
// stream and headquarters have delivered or discarded it, and that is on disk. Until then the application's file is the
// copy from which the event can be made again.

// Each removal is a write to another program's file. So a pass starts once a second at most,
// and less often while it finds few rows, or while other programs are in the way.
const (
	removeMin   = time.Second
	removeMax   = 10 * time.Second
	removePause = 20 * time.Millisecond // between two steps of a pass
)

// worthAPass is how many imported or deleted rows are worth a pass each second.
const worthAPass = 100

// removeAtOnce is how many rows one step examines; new rows wait meanwhile.
const removeAtOnce = 1000

// mostUnfinished bounds the memory of a pass, which ends after so many unfinished aggregates.
const mostUnfinished = 200_000

// selectCandidates lists rows with the state of their events, in one snapshot. An event that is
// neither in the log nor held was pruned or discarded, so it is finished.
const selectCandidates = `SELECT r.number, r.mark, r.content, coalesce(o.aggregate_type, ''), coalesce(o.aggregate_id, ''),
		coalesce(o.position, 0) > coalesce((` + delivery.Horizon + `), -1),
		` + wasOffered + `,
		CASE WHEN o.position IS NULL THEN EXISTS (SELECT 1 FROM intake_held h WHERE h.event_id = r.event_id AND state <> 'discarded')
		ELSE ` + delivery.IsParkedAnywhere + ` END
	FROM intake_rows r LEFT JOIN outbox o ON o.event_id = r.event_id
	WHERE r.source = ?1 AND r.number >= ?2 AND r.number < ?3 AND r.event_id <> '' ORDER BY r.number LIMIT ?4`

// sweep goes through a source's ledger in search of finished rows.
type sweep struct {
	next int64
	seen int // rows, in the last step
	// unfinished holds the aggregates with an unfinished row. Their later rows stay too:
	// otherwise an event could come again without the later ones, and be the last to arrive.
	unfinished map[int64]struct{}
	waiting    bool // rows remain whose events are not finished
	done       bool
}

// finished returns the next rows that may be deleted. The newest row is never among them,
// because it shows whether the table is still the one that was read.
func (w *sweep) finished(ctx context.Context, db *store.DB, s *record) (list []Place, err error) {
	rows, err := db.Reader().QueryContext(ctx, selectCandidates, s.id, w.next, s.cursor, removeAtOnce)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for w.seen = 0; rows.Next(); w.seen++ {
		var number int64
		var mark, content sql.Null[int64]
		var aggregateType, aggregateID string
		var ahead, offered, parked bool
		if err := rows.Scan(&number, &mark, &content, &aggregateType, &aggregateID, &ahead, &offered, &parked); err != nil {
			return nil, err
		}
		if ahead || !mark.Valid || !content.Valid || len(w.unfinished) >= mostUnfinished {
			w.waiting, w.done = true, true
			return list, nil
		}
		w.next = number + 1
		aggregate := hash64(aggregateType, aggregateID)
		if _, behind := w.unfinished[aggregate]; parked || (behind && aggregateID != "") {
			w.unfinished[aggregate], w.waiting = struct{}{}, true
			continue
		}
		if offered {
			list = append(list, Place{number, mark.V, content.V})
		}
	}
	w.done = w.seen < removeAtOnce
	return list, rows.Err()
}

func newSweep() sweep { return sweep{next: beforeAll, unfinished: map[int64]struct{}{}} }

// remove deletes finished rows from the source, and then from the ledger.
func (s *record) remove(ctx context.Context, db *store.DB, source Source, rows []Place) (int64, error) {
	if len(rows) == 0 {
		return 0, nil
	}
	if err := db.Sync(); err != nil { // otherwise a power cut could make the events unfinished again
		return 0, err
	}
	deleted, done, err := source.Remove(ctx, rows)
	numbers := make([]int64, done)
	for i := range numbers {
		numbers[i] = rows[i].Number
	}
	return int64(deleted), errors.Join(err, s.forget(context.WithoutCancel(ctx), db, numbers))
}

// Trim deletes all finished rows of a known source, and returns how many. It may run alongside
// the source's intake.
func Trim(ctx context.Context, db *store.DB, k Known, source Source) (n int64, err error) {
	for w := newSweep(); !w.done; {
		rows, err := w.finished(ctx, db, &k.record)
		if err != nil {
			return n, fmt.Errorf("find finished rows: %w", err)
		}
		deleted, err := k.record.remove(ctx, db, source, rows)
		n += deleted
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// Remaining counts the imported rows that are still in the source, without the newest one and
// those that were skipped. After Trim, they are either unfinished or were offered to no target.
func (k Known) Remaining(ctx context.Context, db *store.DB) (unfinished, unoffered int64, err error) {
	err = db.Reader().QueryRowContext(ctx, `SELECT count(*) FILTER (WHERE waits), count(*) FILTER (WHERE NOT waits)
		FROM (SELECT `+wasOffered+` OR r.position > coalesce((`+delivery.Horizon+`), r.position) AS waits FROM intake_rows r WHERE source = ? AND number < ? AND event_id <> '')`,
		k.record.id, k.record.cursor).Scan(&unfinished, &unoffered)
	return unfinished, unoffered, err
}

// Tidy deletes the finished rows now, and releases the source. It returns how many finished rows
// stay although the operator has not asked for that, and why. Call it after Drain.
func (in *Intake) Tidy(ctx context.Context) (kept int, why string, err error) {
	keepsRows := in.opts.Remove != nil && !*in.opts.Remove
	if !in.begun || keepsRows {
		return 0, "", nil
	}
	defer func() { err = errors.Join(err, in.source.Close()) }()
	if !in.removes() {
		why = in.shared + ", and remove_rows is not true"
	}
	for w := newSweep(); !w.done; {
		rows, err := w.finished(ctx, in.db, &in.record)
		if err != nil {
			return 0, "", fmt.Errorf("find finished rows: %w", err)
		}
		var deleted int64
		if why == "" {
			if deleted, err = in.record.remove(ctx, in.db, in.source, rows); err != nil {
				why = err.Error()
			}
		}
		if why != "" {
			kept += len(rows) - int(deleted)
		}
	}
	return kept, why, ctx.Err()
}

// removal is the running intake's schedule for deleting rows.
type removal struct {
	pass
	sweep sweep
	pause time.Duration // grows each time a pass is blocked; otherwise 0
	rows  int64         // imported or deleted since the last pass began
}

// count notes imported or deleted rows, and hurries the next pass once they are many.
func (r *removal) count(rows int64) {
	r.rows += rows
	if r.rows >= worthAPass {
		r.resetDelay()
	}
}

// removes reports whether the intake deletes finished rows.
func (in *Intake) removes() bool {
	if in.opts.Remove != nil {
		return *in.opts.Remove
	}
	return in.shared == ""
}

// removeNext does one step of a removal, if one is due. What keeps it from deleting rows is
// reported in the status, and does not stop the import.
func (in *Intake) removeNext(ctx context.Context) error {
	r := &in.removal
	if !in.removes() {
		r.wanted, r.running = false, false
		in.update(func(s *Status) { s.Stuck = nil })
		return nil
	}
	if !r.running {
		r.sweep.done = true
	}
	if !r.start() {
		return nil
	}
	if r.sweep.done {
		r.sweep, r.rows = newSweep(), 0
	}
	began := time.Now()
	rows, err := r.sweep.finished(ctx, in.db, &in.record)
	if err != nil {
		return fmt.Errorf("find finished rows: %w", err)
	}
	if len(rows) == 0 { // deleting is useful work, and earns no pause
		r.charge(began, r.sweep.seen)
	}
	deleted, blocked := in.record.remove(ctx, in.db, in.source, rows)
	in.update(func(s *Status) {
		s.Removed += deleted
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
		r.pause, r.sweep.unfinished = 0, nil
		r.end(removeMin)
		r.slowDown(removeMin)
		err = in.checkBacklog(ctx)
	case len(rows) > 0:
		r.due = time.Now().Add(removePause)
	}
	r.count(deleted)
	return err
}

// checkBacklog updates whether events from before the upgrade to format 2 are unfinished.
func (in *Intake) checkBacklog(ctx context.Context) error {
	if in.record.legacyHead == 0 {
		return nil
	}
	waits, err := in.record.legacyBacklog(ctx, in.db.Reader())
	if err != nil {
		return err
	}
	in.removal.sweep.waiting = in.removal.sweep.waiting || waits
	in.update(func(s *Status) { s.Unprotected = waits })
	if waits {
		return nil
	}
	return in.change(ctx, func(tx *store.Tx, s *record) error {
		s.legacyHead = 0
		return s.save(ctx, tx)
	})
}
