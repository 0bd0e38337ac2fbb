package capture

import "time"

// migrationDetector delays scans until the file's schema has settled, that is, has not changed for
// a while. A migration tool may rebuild a table in several transactions, and a scan between them
// would report every row as deleted and then as created.
type migrationDetector struct {
	hasVersion    bool
	schemaVersion int64

	changedAt     time.Time // The last change to any part of the schema.
	redefinedAt   time.Time // The last change to this table's definition.
	unstableSince time.Time // The first change in the current series of changes, or zero.
}

// maxSettlePeriods limits how long changes to other tables can delay a scan, as a multiple of the
// settle time. Some applications create and drop scratch tables all the time.
const maxSettlePeriods = 4

// observe returns how long a scan must wait because a migration may be in progress, or at most zero
// if it need not wait. A migration counts as over once the schema has not changed for settleTime.
//
// The arguments come from the latest read: the file's schema version, whether this table's own
// definition has changed, and the file's modification time.
func (d *migrationDetector) observe(
	version int64, redefined bool, modified time.Time, settleTime time.Duration,
) time.Duration {
	now := time.Now()
	if d.hasVersion && version != d.schemaVersion {
		if d.unstableSince.IsZero() {
			d.unstableSince = now
		}

		// The change is at least as old as the last write to the file.
		age := min(max(now.Sub(modified), 0), settleTime)
		d.changedAt = now.Add(-age)
		if redefined {
			d.redefinedAt = d.changedAt
		}
	}
	d.hasVersion, d.schemaVersion = true, version

	// Some applications create scratch tables all the time. After a while, only this table counts.
	ignoreOtherTables := now.Sub(d.unstableSince) >= maxSettlePeriods*settleTime
	if ignoreOtherTables {
		return settleTime - now.Sub(d.redefinedAt)
	}
	return settleTime - now.Sub(d.changedAt)
}

// endMigrationIfSettled ends the current series of schema changes, if the schema has settled by now.
func (d *migrationDetector) endMigrationIfSettled(settleTime time.Duration) {
	if time.Since(d.changedAt) >= settleTime {
		d.unstableSince = time.Time{}
	}
}

// settlingError reports that the schema has just changed, and how long the scan must wait.
type settlingError struct{ wait time.Duration }

func (settlingError) Error() string {
	return "the file's schema has just changed, and a migration may be under way"
}
