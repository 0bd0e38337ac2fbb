package capture

import (
	"context"
	"slices"
	"time"

	"outlog/store"
)

// Other processes read the tables' states from the log. A new state is stored at once. The time of a scan is
// only a statistic, and every commit of the application causes a scan of every table. So those times share a
// transaction, and the pause between two doubles while the scans find no change.
const (
	saveSoon   = time.Second
	saveRarely = time.Minute
)

// saving says when the tables' states were last stored.
type saving struct {
	at    time.Time
	pause time.Duration // until the next time
}

func (t *table) hasNewState() bool {
	s := t.status.Load()
	return s.State != t.saved.State || s.Reason != t.saved.Reason
}

func (t *table) isUnsaved() bool { return t.hasNewState() || t.status.Load().Scans != t.saved.Scans }

// saveStates stores the states if that is due. It returns when to call it again, or zero if all are stored.
func (c *Capture) saveStates(ctx context.Context) (again time.Time) {
	if !slices.ContainsFunc(c.tables, (*table).isUnsaved) {
		return time.Time{}
	}
	due := c.saving.at.Add(max(c.saving.pause, saveSoon))
	if time.Now().Before(due) && !slices.ContainsFunc(c.tables, (*table).hasNewState) {
		return due
	}
	if c.storeStates(ctx) != nil { // the node reports a log that cannot be written
		c.saving = saving{at: time.Now()}
		return c.saving.at.Add(saveSoon)
	}
	return time.Time{}
}

// storeStates stores the states that have changed.
func (c *Capture) storeStates(ctx context.Context) error {
	tables := slices.DeleteFunc(slices.Clone(c.tables), func(t *table) bool { return !t.isUnsaved() })
	if len(tables) == 0 {
		return nil
	}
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
	pause := min(max(2*c.saving.pause, saveSoon), saveRarely)
	wasIdle := time.Since(c.saving.at) > 2*saveRarely
	if wasIdle || slices.ContainsFunc(tables, (*table).hasNewState) {
		pause = saveSoon
	}
	c.saving = saving{at: time.Now(), pause: pause}
	for _, t := range tables {
		t.saved = *t.status.Load()
	}
	return nil
}
