package intake

import (
	"context"
	"maps"
	"slices"
	"time"

	"outlog/store"
)

// An audit compares the rows up to the cursor with the ledger. It finds what following the cursor
// cannot: a row that was inserted with an explicit lower id, replaced or changed. It also drops
// the entries of rows that the application has deleted.

// A pass over many rows is followed by a pause of restFactor times its duration. That limits
// audits and removals to 2 % of a processor each, however many rows stay in the table.
const restFactor = 50

// auditMin is the shortest pause between two audits.
const auditMin = 2 * time.Second

// rarely is the pause between passes while the source keeps changing. A pass has a fixed cost
// that exceeds the cost of an event, so one pass should serve many events.
const rarely = 10 * time.Second

// pass is the schedule of work that goes through all rows, one step at a time.
type pass struct {
	wanted  bool // something has changed since the last pass began
	running bool
	next    int64         // the number at which the running pass continues
	spent   time.Duration // by the running pass
	due     time.Time     // the earliest time for the next step
	spacing time.Duration // doubles with each pass that soon follows another
	spaced  time.Time     // when the next pass begins, unless it is hurried
}

// pending returns the time until the next step, and false if there is nothing to do.
func (p *pass) pending() (time.Duration, bool) {
	return max(time.Until(p.due), time.Until(p.spaced)), p.wanted || p.running
}

// start reports whether a step is due, and begins a pass if none is running.
func (p *pass) start() bool {
	if wait, ok := p.pending(); !ok || wait > 0 {
		return false
	}
	if !p.running {
		if time.Since(p.spaced) > rarely { // the source was quiet, or the last pass was blocked
			p.spacing = 0
		}
		*p = pass{running: true, next: beforeAll, spacing: p.spacing}
	}
	return true
}

// mostPerRow bounds what a row is charged. A step that takes longer has waited for a lock or for
// the processor, which is no reason to rest.
const mostPerRow = time.Millisecond

// charge adds the cost of a step to the running pass.
func (p *pass) charge(began time.Time, rows int) {
	p.spent += min(time.Since(began), time.Duration(rows)*mostPerRow)
}

// end finishes a pass. The next one begins after least, or later if this one was expensive.
func (p *pass) end(least time.Duration) {
	p.running, p.due = false, time.Now().Add(max(least, restFactor*p.spent))
}

// slowDown delays the next pass: by least at first, then by twice as long each time, up to rarely.
func (p *pass) slowDown(least time.Duration) {
	p.spacing = min(max(2*p.spacing, least), rarely)
	p.spaced = time.Now().Add(p.spacing)
}

// resetDelay undoes slowDown.
func (p *pass) resetDelay() { p.spacing, p.spaced = 0, time.Time{} }

// auditNext does one step of an audit, if one is due.
func (in *Intake) auditNext(ctx context.Context) error {
	a := &in.audit
	if !a.start() {
		return nil
	}
	began := time.Now()
	b, err := in.source.Read(ctx, a.next)
	if err != nil {
		return err
	}
	if !b.Layout.equal(in.record.layout) || b.File != in.file {
		in.behind = true // follow deals with that first
		return nil
	}
	cursor := in.record.cursor
	rows := slices.DeleteFunc(b.Rows, func(r Row) bool { return r.Number > cursor })
	through := cursor
	if len(rows) > 0 && rows[len(rows)-1].Number < min(cursor, b.Last) && len(rows) == len(b.Rows) {
		through = rows[len(rows)-1].Number
	}
	entries, err := in.record.entries(ctx, in.db.Reader(), a.next, through)
	if err != nil {
		return err
	}
	rows = slices.DeleteFunc(rows, func(r Row) bool {
		e, entered := entries[r.Number]
		delete(entries, r.Number)
		return entered && e.current(r.Place())
	})
	delete(entries, cursor) // if that row is gone, follow needs its entry to notice
	a.charge(began, len(b.Rows))
	if err := in.auditRows(ctx, rows); err != nil || in.record.cursor != cursor {
		return err
	}
	if err := in.record.forget(ctx, in.db, slices.Collect(maps.Keys(entries))); err != nil {
		return err
	}
	a.next = through + 1
	if through < cursor {
		return nil
	}
	return in.endAudit(ctx, b.Last)
}

// auditRows imports the rows that differ from the ledger, unless the row at the cursor differs
// too: then the whole table has changed, and is read again in order.
func (in *Intake) auditRows(ctx context.Context, rows []Row) error {
	s := &in.record
	if len(rows) == 0 {
		return nil
	}
	if s.cursor > 0 {
		found, err := in.source.Find(ctx, []int64{s.cursor})
		if err != nil {
			return err
		}
		if same, err := s.atCursor(ctx, in.db.Reader(), found[0]); err != nil {
			return err
		} else if !same {
			return in.readAgain(ctx, s.cursor)
		}
	}
	return in.take(ctx, rows, auditing)
}

// endAudit records that every row up to the cursor is in the ledger.
func (in *Intake) endAudit(ctx context.Context, last int64) error {
	var stale bool // entries of rows that a rebuild or a restore has taken away
	beyond := max(last, in.record.cursor)
	err := in.db.Reader().QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM intake_rows WHERE source = ? AND number > ?)`, in.record.id, beyond).Scan(&stale)
	if err == nil && (stale || in.record.settling()) {
		err = in.change(ctx, func(tx *store.Tx, s *record) error {
			if _, err := tx.ExecContext(ctx, `DELETE FROM intake_rows WHERE source = ? AND number > ?`, s.id, beyond); err != nil {
				return err
			}
			s.skipThrough, s.legacyThrough = 0, 0
			return s.save(ctx, tx)
		})
	}
	if err == nil {
		in.audit.end(auditMin)
		in.audit.slowDown(auditMin)
	}
	return err
}
