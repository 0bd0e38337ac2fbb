package capture

import "time"

// migrationDetector decides whether a migration may be under way. A tool may rebuild a table in several
// transactions, and a scan between them would delete and create every row. So no read counts until
// the file's schema has rested for a while.
type migrationDetector struct {
	hasVersion bool
	version    int64
	// When the schema last changed, when the table's own definition did, and when the present
	// series of changes began (zero if there is none).
	changedAt, redefinedAt, unstableSince time.Time
}

// maxSettlePeriods is how many settling times a series of changes to other tables may delay a scan.
// Some applications create and drop scratch tables all the time.
const maxSettlePeriods = 4

// observe notes the schema that a read sees, and returns how long to wait. modified is when the
// file was last written, so the change cannot be more recent.
func (d *migrationDetector) observe(version int64, redefined bool, modified time.Time, settleTime time.Duration) time.Duration {
	now := time.Now()
	if d.hasVersion && version != d.version {
		if d.unstableSince.IsZero() {
			d.unstableSince = now
		}
		d.changedAt = now.Add(-min(max(now.Sub(modified), 0), settleTime))
		if redefined {
			d.redefinedAt = d.changedAt
		}
	}
	d.hasVersion, d.version = true, version
	if now.Sub(d.unstableSince) >= maxSettlePeriods*settleTime {
		return settleTime - now.Sub(d.redefinedAt)
	}
	return settleTime - now.Sub(d.changedAt)
}

// recordScanEnd ends a series of changes, if the schema has rested by the end of a scan.
func (d *migrationDetector) recordScanEnd(settleTime time.Duration) {
	if time.Since(d.changedAt) >= settleTime {
		d.unstableSince = time.Time{}
	}
}

// settlingError says that the schema has just changed.
type settlingError struct{ wait time.Duration }

func (settlingError) Error() string {
	return "the file's schema has just changed, and a migration may be under way"
}
