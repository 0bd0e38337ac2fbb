package capture

import (
	"errors"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
	"outlog/store"
)

// Status is the state of a captured table in the running service.
type Status struct {
	Table    string
	As       string // the name of its events
	State    capturestate.State
	Since    time.Time // of the state
	Reason   string    // for Waiting, NeedsAccept and Failing, and for dropped columns
	Absent   bool      // it waits because the file or the table is missing
	Expected bool      // it waits, and Options.Expected applies
	Full     bool      // it fails because the log has no room, or cannot be written for another reason

	Scans     int64 // complete ones since the start
	ScannedAt time.Time
	Took      time.Duration
	// NewColumns were added after `columns: all` was fixed, and are not captured.
	NewColumns []string
	// Dropped columns are listed, but have left the table.
	Dropped       []string
	DroppedAdvice string
	// Skipped rows have no id of their own, and make no events.
	Skipped   int64
	SkippedID string // one of the ids that they share

	Gap   Gap // "" if there is none, or a snapshot has been sent since
	GapAt time.Time
}

// Gap says why some changes of a table are unknown.
type Gap string

// The kinds of gaps.
const (
	NewCopy      Gap = "capture has only just begun, so earlier changes are unknown, and so are the changes in between if an earlier data directory was lost"
	RestoredCopy Gap = "the data directory is a copy or was restored, so the changes since it was saved are unknown; rows that differ from it are sent under new event ids"
)

// updateStatus changes the status. Only the goroutine that scans calls it.
func (t *table) updateStatus(change func(*Status)) {
	s := *t.status.Load()
	change(&s)
	t.status.Store(&s)
}

func (t *table) reportGap(gap Gap) {
	t.updateStatus(func(s *Status) { s.Gap, s.GapAt = gap, time.Now() })
	if gap == NewCopy { // nothing tells a first start from a lost data directory
		t.logger.Info("capture begins, so earlier changes are unknown")
		return
	}
	t.logger.Warn("some changes of a captured table are unknown", "reason", gap, "advice", "`outlog capture resend "+human.Word(t.Table)+"` sends every row as it is now")
}

// reportScanComplete records a complete scan.
func (s *scan) reportScanComplete() {
	if dropped := s.schema.droppedColumns; dropped != nil && !slices.Equal(dropped, s.status.Load().Dropped) {
		s.logger.Warn("listed columns have left a captured table; its other columns are still captured", "columns", dropped, "advice", s.DroppedAdvice())
	}
	s.updateStatus(func(status *Status) {
		status.ScannedAt = time.Now()
		status.Took = s.duration
		status.Scans++
		status.Skipped, status.SkippedID = s.skipped.count, s.skipped.exampleID
		status.Dropped, status.DroppedAdvice = s.schema.droppedColumns, s.DroppedAdvice()
		status.NewColumns = nil
		if s.All {
			status.NewColumns = s.schema.uncapturedColumns
		}
	})
}

// DroppedAdvice says how to correct the settings after listed columns have left a table.
func (s Spec) DroppedAdvice() string {
	if s.All {
		return "add `renamed: { OLD: NEW }` for a renamed column, or `renamed: { OLD: null }` for a dropped one, and restart"
	}
	return "correct `columns`, add `renamed: { OLD: NEW }` for a renamed column, and restart"
}

// reportScanning ends a wait as soon as a scan is under way, because that scan may take long.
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

// reportResult records how a scan has ended.
func (t *table) reportResult(err error) {
	state, reason := capturestate.Watching, ""
	_, isSettling := errors.AsType[settlingError](err)
	tableErr, isTableErr := errors.AsType[*appfile.TableError](err)
	_, needsAccept := errors.AsType[needsAcceptError](err)
	switch {
	case isSettling, errors.Is(err, intake.ErrAbsent):
		state, reason = capturestate.Waiting, err.Error()
	case needsAccept:
		state, reason = capturestate.NeedsAccept, err.Error()
	case isTableErr: // the table's name is shown next to the reason
		state, reason = capturestate.Failing, "it "+tableErr.Problem+"; "+tableErr.Fix
	case err != nil:
		state, reason = capturestate.Failing, err.Error()
	case t.schema.droppedColumns != nil:
		reason = "these listed columns have left the table: " + strings.Join(t.schema.droppedColumns, ", ")
	}
	t.isExpected = t.isExpected && state == capturestate.Waiting
	before, reason := *t.status.Load(), t.redact(reason)
	t.updateStatus(func(s *Status) {
		if s.State != state {
			s.State, s.Since = state, time.Now()
		}
		s.Reason = reason
		s.Expected = t.isExpected
		s.Absent = errors.Is(err, intake.ErrAbsent)
		s.Full = errors.Is(err, store.ErrUnavailable)
	})
	if state == before.State && (state != capturestate.Waiting || reason == before.Reason) {
		return
	}
	switch {
	case state == capturestate.Watching:
		t.logger.Info("a table is captured")
	case isSettling, t.isExpected:
		t.logger.Info("a captured table waits", "reason", reason)
	case needsAccept:
		t.logger.Warn("the deletions of a captured table are held", "reason", reason)
	default:
		t.logger.Warn("a table is not captured", "reason", reason)
	}
}
