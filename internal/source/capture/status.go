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

// update changes the status. Only the goroutine that scans calls it.
func (t *table) update(change func(*Status)) {
	s := *t.status.Load()
	change(&s)
	t.status.Store(&s)
}

func (t *table) noteGap(gap Gap) {
	t.update(func(s *Status) { s.Gap, s.GapAt = gap, time.Now() })
	if gap == NewCopy { // nothing tells a first start from a lost data directory
		t.logger.Info("capture begins, so earlier changes are unknown")
		return
	}
	t.logger.Warn("some changes of a captured table are unknown", "reason", gap, "advice", "`outlog capture resend "+human.Word(t.Table)+"` sends every row as it is now")
}

// noteScan records a complete scan.
func (s *scan) noteScan() {
	if dropped := s.shape.dropped; dropped != nil && !slices.Equal(dropped, s.status.Load().Dropped) {
		s.logger.Warn("listed columns have left a captured table; its other columns are still captured", "columns", dropped, "advice", s.DroppedAdvice())
	}
	s.update(func(status *Status) {
		status.ScannedAt = time.Now()
		status.Took = s.took
		status.Scans++
		status.Skipped, status.SkippedID = s.skipped.rows, s.skipped.id
		status.Dropped, status.DroppedAdvice = s.shape.dropped, s.DroppedAdvice()
		status.NewColumns = nil
		if s.All {
			status.NewColumns = s.shape.others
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
	t.update(func(s *Status) {
		s.State, s.Since = capturestate.Starting, time.Now()
		s.Reason, s.Absent = "", false
		s.Expected = false
	})
}

// report records how a scan has ended.
func (t *table) report(err error) {
	state, reason := capturestate.Watching, ""
	_, settling := errors.AsType[settlingError](err)
	unfit, isUnfit := errors.AsType[*appfile.TableError](err)
	_, needsAccept := errors.AsType[needsAcceptError](err)
	switch {
	case settling, errors.Is(err, intake.ErrAbsent):
		state, reason = capturestate.Waiting, err.Error()
	case needsAccept:
		state, reason = capturestate.NeedsAccept, err.Error()
	case isUnfit: // the table's name is shown next to the reason
		state, reason = capturestate.Failing, "it "+unfit.Problem+"; "+unfit.Fix
	case err != nil:
		state, reason = capturestate.Failing, err.Error()
	case t.shape.dropped != nil:
		reason = "these listed columns have left the table: " + strings.Join(t.shape.dropped, ", ")
	}
	t.expected = t.expected && state == capturestate.Waiting
	before, reason := *t.status.Load(), t.redact(reason)
	t.update(func(s *Status) {
		if s.State != state {
			s.State, s.Since = state, time.Now()
		}
		s.Reason = reason
		s.Expected = t.expected
		s.Absent = errors.Is(err, intake.ErrAbsent)
		s.Full = errors.Is(err, store.ErrUnavailable)
	})
	if state == before.State && (state != capturestate.Waiting || reason == before.Reason) {
		return
	}
	switch {
	case state == capturestate.Watching:
		t.logger.Info("a table is captured")
	case settling, t.expected:
		t.logger.Info("a captured table waits", "reason", reason)
	case needsAccept:
		t.logger.Warn("the deletions of a captured table are held", "reason", reason)
	default:
		t.logger.Warn("a table is not captured", "reason", reason)
	}
}
