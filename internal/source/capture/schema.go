package capture

import "time"

// schemaWatch decides whether a migration may be under way. A tool may rebuild a table in several
// transactions, and a scan between them would delete and create every row. So no read counts until
// the file's schema has rested for a while.
type schemaWatch struct {
	known   bool
	version int64
	// When the schema last changed, when the table's own definition did, and when the present
	// series of changes began (zero if there is none).
	changed, redefined, restless time.Time
}

// restlessLimit is how many settling times a series of changes to other tables may delay a scan.
// Some applications create and drop scratch tables all the time.
const restlessLimit = 4

// observe notes the schema that a read sees, and returns how long to wait. modified is when the
// file was last written, so the change cannot be more recent.
func (w *schemaWatch) observe(version int64, redefined bool, modified time.Time, settle time.Duration) time.Duration {
	now := time.Now()
	if w.known && version != w.version {
		if w.restless.IsZero() {
			w.restless = now
		}
		w.changed = now.Add(-min(max(now.Sub(modified), 0), settle))
		if redefined {
			w.redefined = w.changed
		}
	}
	w.known, w.version = true, version
	if now.Sub(w.restless) >= restlessLimit*settle {
		return settle - now.Sub(w.redefined)
	}
	return settle - now.Sub(w.changed)
}

// scanned ends a series of changes, if the schema has rested by the end of a scan.
func (w *schemaWatch) scanned(settle time.Duration) {
	if time.Since(w.changed) >= settle {
		w.restless = time.Time{}
	}
}

// settlingError says that the schema has just changed.
type settlingError struct{ wait time.Duration }

func (settlingError) Error() string {
	return "the file's schema has just changed, and a migration may be under way"
}
