package capture

import (
	"context"
	"slices"
	"time"

	"outlog/store"
)

// Other processes read the tables' states from the log. A new state is stored at once. The time of a scan is
// only a statistic, and every commit of the application causes a scan of every table. So those times share a
// transaction, and a table's pause between two doubles while its scans find no change.
const (
	saveSoon   = time.Second
	saveRarely = time.Minute
)

// saving says when a table's state was last stored.
type saving struct {
	at    time.Time
	pause time.Duration // until the next time
}

func (t *table) hasNewState() bool {
	s := t.status.Load()
	return s.State != t.saved.State || s.Reason != t.saved.Reason
}

func (t *table) isUnsaved() bool { return t.hasNewState() || t.status.Load().Scans != t.saved.Scans }

// dueAt returns when the next state must be stored.
func (s saving) dueAt() time.Time { return s.at.Add(max(s.pause, saveSoon)) }

// saveStates stores the states if that is due. It returns when to call it again, or zero if all are stored.
func (c *Capture) saveStates(ctx context.Context) (again time.Time) {
	now := time.Now()
	isDue := func(t *table) bool { return t.hasNewState() || (t.isUnsaved() && !now.Before(t.saving.dueAt())) }
	if slices.ContainsFunc(c.tables, isDue) {
		var tables []*table
		for _, t := range c.tables {
			dueSoon := t.isUnsaved() && now.Sub(t.saving.at) >= t.saving.pause/2 // it would need a transaction of its own
			if isDue(t) || dueSoon {
				tables = append(tables, t)
			}
		}
		if storeStates(ctx, tables) != nil { // the node reports a log that cannot be written
			for _, t := range tables {
				t.saving = saving{at: now}
			}
		}
	}
	for _, t := range c.tables {
		if t.isUnsaved() && (again.IsZero() || t.saving.dueAt().Before(again)) {
			again = t.saving.dueAt()
		}
	}
	return again
}

// storeStates stores the states of some tables in one transaction.
func storeStates(ctx context.Context, tables []*table) error {
	err := tables[0].copy.update(ctx, func(tx *store.Tx) error {
		for _, t := range tables {
			s := t.status.Load()
			if _, err := tx.ExecContext(ctx, `UPDATE capture_tables SET state = ?2, reason = ?3,
				scanned_at = iif(?4, ?5, scanned_at), scan_micros = iif(?4, ?6, scan_micros) WHERE id = ?1`,
				t.copy.source, string(s.State), s.Reason, s.Scans > 0, s.ScannedAt.UnixMicro(), s.Took.Microseconds()); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	now := time.Now()
	for _, t := range tables {
		pause := min(max(2*t.saving.pause, saveSoon), saveRarely)
		wasIdle := now.Sub(t.saving.at) > 2*saveRarely
		if wasIdle || t.hasNewState() {
			pause = saveSoon
		}
		t.saving = saving{at: now, pause: pause}
		t.saved = *t.status.Load()
	}
	return nil
}
