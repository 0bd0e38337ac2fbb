package capture

import (
	"context"
	"slices"
	"time"

	"outlog/store"
)

// Each table's status is saved in the log's database, where other processes read it. A new state is
// saved at once. The time of the last scan is only a statistic, and changes for every table with
// every commit of the application. So the tables save it in a shared transaction, at an interval
// that doubles while their scans find no change.
const (
	minSaveInterval = time.Second
	maxSaveInterval = time.Minute
)

// saveSchedule decides when a table's scan statistics are saved next.
type saveSchedule struct {
	lastSavedAt time.Time
	interval    time.Duration
}

// hasNewState reports whether the table's state or reason has changed since the last save.
func (t *table) hasNewState() bool {
	s := t.status.Load()
	return s.State != t.savedStatus.State || s.Reason != t.savedStatus.Reason
}

func (t *table) isUnsaved() bool {
	return t.hasNewState() || t.status.Load().Scans != t.savedStatus.Scans
}

func (t *table) isSaveDue(now time.Time) bool {
	return t.hasNewState() || (t.isUnsaved() && !now.Before(t.saveSchedule.dueAt()))
}

func (s saveSchedule) dueAt() time.Time { return s.lastSavedAt.Add(max(s.interval, minSaveInterval)) }

// saveStatusesIfDue stores the tables' statuses in the log's database, where commands read them. A
// new state is due at once, and new scan statistics only at an interval. It returns when to call it
// again, or the zero time if everything is saved.
func (c *Capture) saveStatusesIfDue(ctx context.Context) (next time.Time) {
	now := time.Now()
	isDue := func(t *table) bool { return t.isSaveDue(now) }
	if slices.ContainsFunc(c.tables, isDue) {
		c.saveStatusesDueSoon(ctx, now)
	}

	for _, t := range c.tables {
		if t.isUnsaved() && (next.IsZero() || t.saveSchedule.dueAt().Before(next)) {
			next = t.saveSchedule.dueAt()
		}
	}
	return next
}

// saveStatusesDueSoon saves the statuses that are due now or soon, in one transaction.
func (c *Capture) saveStatusesDueSoon(ctx context.Context, now time.Time) {
	// Include the tables that are due soon, so that they need no transaction of their own.
	var tables []*table
	for _, t := range c.tables {
		isDueSoon := t.isUnsaved() && now.Sub(t.saveSchedule.lastSavedAt) >= t.saveSchedule.interval/2
		if t.isSaveDue(now) || isDueSoon {
			tables = append(tables, t)
		}
	}

	// The node reports a log that cannot be written, so an error only schedules a retry.
	if err := saveStatuses(ctx, tables); err != nil {
		for _, t := range tables {
			t.saveSchedule = saveSchedule{lastSavedAt: now}
		}
	}
}

// saveStatuses saves the tables' statuses in one transaction, and schedules their next save.
func saveStatuses(ctx context.Context, tables []*table) error {
	const update = `
		UPDATE capture_tables
		SET state = ?, reason = ?, scanned_at = coalesce(?, scanned_at), scan_micros = coalesce(?, scan_micros)
		WHERE id = ?`

	err := tables[0].copy.update(ctx, func(tx *store.Tx) error { // All copies are in one database.
		for _, t := range tables {
			s := t.status.Load()
			var scannedAt, scanMicros any // Until this run has completed a scan, NULL keeps the old values.
			if s.Scans > 0 {
				scannedAt, scanMicros = s.ScannedAt.UnixMicro(), s.ScanDuration.Microseconds()
			}

			_, err := tx.ExecContext(ctx, update, string(s.State), s.Reason, scannedAt, scanMicros, t.copy.tableID)
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	// To spare the disk, the interval doubles with each save that has only new statistics.
	now := time.Now()
	for _, t := range tables {
		pause := min(max(2*t.saveSchedule.interval, minSaveInterval), maxSaveInterval)
		wasIdle := now.Sub(t.saveSchedule.lastSavedAt) > 2*maxSaveInterval
		if wasIdle || t.hasNewState() {
			pause = minSaveInterval
		}
		t.saveSchedule = saveSchedule{lastSavedAt: now, interval: pause}
		t.savedStatus = *t.status.Load()
	}
	return nil
}
