package capture

import (
	"errors"
	"time"

	"outlog/internal/admin/capturestate"
	"outlog/internal/base/human"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/store"
)

// Status is the state of a captured table in the running service.
type Status struct {
	Table          string
	As             string // The aggregate type of the table's events.
	State          capturestate.State
	Since          time.Time // When the table entered State.
	Reason         string    // It explains Waiting, NeedsAccept and Failing.
	Absent         bool      // The table is waiting because it or its file is missing.
	Expected       bool      // The table is waiting, and Options.Expected applies.
	LogUnavailable bool      // The table is failing because the log cannot be written.

	Scans        int64 // The number of complete scans since the start.
	ScannedAt    time.Time
	ScanDuration time.Duration

	// NewColumns were added after the first scan with `columns: all`, and are not captured.
	NewColumns []string

	// Skipped counts the rows that make no events because their id belongs to another row.
	Skipped   int64
	SkippedID string // An example of such an id.

	Gap   Gap // cleared once a snapshot has been sent
	GapAt time.Time
}

// Gap says why some changes of a table are unknown.
type Gap string

// The kinds of gaps.
const (
	NewCopy Gap = "capture has only just begun, so earlier changes are unknown, " +
		"and so are the changes in between if an earlier data directory was lost"
	RestoredCopy Gap = "the data directory is a copy or was restored, so the changes since it was saved are unknown; " +
		"rows that differ from it are sent under new event ids"
)

// updateStatus publishes a modified copy of the status. Only the scanning goroutine calls it.
func (t *table) updateStatus(change func(*Status)) {
	s := *t.status.Load()
	change(&s)
	t.status.Store(&s)
}

// reportGap tells the operator that some changes of the table may have made no events. gap is the
// reason: capture has only just begun, or the data directory was restored.
func (t *table) reportGap(gap Gap) {
	t.updateStatus(func(s *Status) { s.Gap, s.GapAt = gap, time.Now() })

	// A new copy is normal at a first start. It could also mean a lost data directory, but outlog
	// cannot tell, so it does not warn.
	if gap == NewCopy {
		t.logger.Info("capture begins, so earlier changes are unknown")
		return
	}
	t.logger.Warn("some changes of a captured table are unknown",
		"reason", gap,
		"advice", "`outlog capture resend "+human.ShellQuote(t.Table)+"` sends every row as it is now")
}

// reportScanComplete copies a scan's results to the status.
func (s *scan) reportScanComplete() {
	s.updateStatus(func(status *Status) {
		status.ScannedAt = time.Now()
		status.ScanDuration = s.duration
		status.Scans++
		status.Skipped, status.SkippedID = s.skipped.count, s.skipped.exampleID
		status.NewColumns = nil
		if s.All {
			status.NewColumns = s.schema.uncapturedColumns
		}
	})
}

// droppedAdvice says how to correct the settings after listed columns have left a table.
func (s Spec) droppedAdvice() string {
	if s.All {
		return "add `renamed: { OLD: NEW }` for a renamed column, " +
			"or `renamed: { OLD: null }` for a dropped one, and restart"
	}
	return "correct `columns`, add `renamed: { OLD: NEW }` for a renamed column, and restart"
}

// reportScanning moves a table from Waiting to Starting while its scan runs, because the scan may
// take a long time.
func (t *table) reportScanning() {
	if t.status.Load().State != capturestate.Waiting {
		return
	}

	t.updateStatus(func(s *Status) {
		s.State, s.Since = capturestate.Starting, time.Now()
		s.Reason, s.Absent = "", false
		s.Expected = false
	})
}

// reportResult sets the table's state after a scan that ended with err, and logs a change of state.
func (t *table) reportResult(err error) {
	state, reason := capturestate.Watching, ""
	_, waitsForMigration := errors.AsType[settlingError](err)
	tableErr, isTableErr := errors.AsType[*appfile.TableError](err)
	_, needsAccept := errors.AsType[needsAcceptError](err)

	switch {
	case waitsForMigration, errors.Is(err, intake.ErrAbsent):
		state, reason = capturestate.Waiting, err.Error()
	case needsAccept:
		state, reason = capturestate.NeedsAccept, err.Error()
	case isTableErr: // The reason omits the table's name, which is shown next to it.
		state, reason = capturestate.Failing, "it "+tableErr.Problem+"; "+tableErr.Fix
	case err != nil:
		state, reason = capturestate.Failing, err.Error()
	}
	reason = t.redact(reason)

	previous := *t.status.Load()

	// isExpected means that the application has yet to create the table, so waiting is normal. It
	// is cleared for good once the table reaches another state.
	t.isExpected = t.isExpected && state == capturestate.Waiting
	t.updateStatus(func(s *Status) {
		if s.State != state {
			s.State, s.Since = state, time.Now()
		}
		s.Reason = reason
		s.Expected = t.isExpected
		s.Absent = errors.Is(err, intake.ErrAbsent)
		s.LogUnavailable = errors.Is(err, store.ErrUnavailable)
	})

	waitsForNewReason := state == capturestate.Waiting && reason != previous.Reason
	if state == previous.State && !waitsForNewReason {
		return
	}
	switch {
	case state == capturestate.Watching:
		t.logger.Info("a table is captured")
	case waitsForMigration, t.isExpected:
		t.logger.Info("a captured table waits", "reason", reason)
	case needsAccept:
		t.logger.Warn("the deletions of a captured table are held", "reason", reason)
	default:
		t.logger.Warn("a table is not captured", "reason", reason)
	}
}
