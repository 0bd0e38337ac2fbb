package intake

import (
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"outlog/store"
)

// statusTracker publishes the status of an intake. The jobs report to it, and any goroutine may
// read.
type statusTracker struct {
	status       atomic.Pointer[Status]
	logger       *slog.Logger
	lastLoggedAt map[NoticeKind]time.Time
}

func newStatusTracker(source string, opts Options) *statusTracker {
	t := &statusTracker{logger: opts.Logger, lastLoggedAt: map[NoticeKind]time.Time{}}
	t.status.Store(&Status{
		Source:   source,
		Tenant:   opts.tenant,
		Optional: opts.Optional,
		State:    Starting,
		Since:    time.Now(),
	})
	return t
}

func (t *statusTracker) get() Status { return *t.status.Load() }

// update publishes a changed copy of the status. Only the goroutine that drives the intake calls
// it.
func (t *statusTracker) update(change func(*Status)) {
	s := t.get()
	change(&s)
	t.status.Store(&s)
}

// setState records the intake's state. err is the reason for Waiting or Failing, and otherwise nil.
// isExpected says that the application is about to create the missing source, and wasRead that the
// source has been read at some time.
func (t *statusTracker) setState(state State, err error, isExpected, wasRead bool) {
	t.update(func(s *Status) {
		if s.State != state {
			s.State, s.Since = state, time.Now()
		}
		s.Reason = errorText(err)
		s.LogUnavailable = errors.Is(err, store.ErrUnavailable)
		s.Expected = isExpected
		s.WasRead = wasRead
	})
}

func (t *statusTracker) recordBegin(cursor int64) {
	t.update(func(s *Status) {
		s.HasBegun = true
		s.Cursor = cursor
	})
}

// recordRead records the source's last row, and whether finished rows are deleted from the source.
func (t *statusTracker) recordRead(batch Batch, opts Options) {
	t.update(func(s *Status) {
		s.LastRow = batch.Last
		s.RemovesRows = opts.allowsRemoval(batch.Shared)
		if opts.Remove == nil { // Without remove_rows, the table's other uses decide, so show them.
			s.SharedReason = batch.Shared
		}
	})
}

func (t *statusTracker) recordImport(events, duplicates, totalHeld int64) {
	t.update(func(s *Status) {
		s.Imported += events
		s.Duplicates += duplicates
		s.Held = totalHeld
	})
}

// recordRemoval counts rows that were deleted from the source without an error. isPassDone says
// that no finished row is left. It clears an earlier report that rows cannot be deleted, but only
// if some were deleted or none is left.
func (t *statusTracker) recordRemoval(deleted int64, isPassDone bool) {
	t.update(func(s *Status) {
		s.Removed += deleted
		s.HasSwept = s.HasSwept || isPassDone
		if deleted > 0 || isPassDone {
			s.BlockedRemoval = nil
		}
	})
}

// recordFailedRemoval records that a batch of finished rows could not be deleted completely. If no
// row was deleted, the status reports why, and since when. Any progress clears that report.
func (t *statusTracker) recordFailedRemoval(finished int, deleted int64, err error) {
	t.update(func(s *Status) {
		s.Removed += deleted
		if deleted > 0 {
			s.BlockedRemoval = nil
			return
		}

		since := time.Now()
		if s.BlockedRemoval != nil {
			since = s.BlockedRemoval.Since
		}
		s.BlockedRemoval = &BlockedRemoval{
			Since:          since,
			Rows:           finished,
			Reason:         err.Error(),
			LocksNotShared: errors.Is(err, ErrLocksNotShared),
		}
	})
}

func (t *statusTracker) clearBlockedRemoval() {
	t.update(func(s *Status) { s.BlockedRemoval = nil })
}

func (t *statusTracker) setCursor(cursor int64) {
	t.update(func(s *Status) { s.Cursor = cursor })
}

func (t *statusTracker) setHeld(rows int64) {
	t.update(func(s *Status) { s.Held = rows })
}

func (t *statusTracker) setSwept(isSwept bool) {
	t.update(func(s *Status) { s.HasSwept = isSwept })
}

func (t *statusTracker) setLegacyBacklog(hasBacklog bool) {
	t.update(func(s *Status) { s.HasLegacyBacklog = hasBacklog })
}

// noticeLogInterval limits how often each kind of notice is logged, because every row may cause
// one.
const noticeLogInterval = time.Minute

// reportNotice tells the operator about something unusual. The status keeps the latest notice of
// each kind, and each kind is logged at most once a minute.
func (t *statusTracker) reportNotice(kind NoticeKind, text string) {
	now := time.Now()
	if kind != noticeInvalidRow { // Invalid rows have their own list.
		t.update(func(s *Status) {
			others := slices.DeleteFunc(slices.Clone(s.Notices), func(n Notice) bool { return n.Kind == kind })
			s.Notices = append(others, Notice{Kind: kind, At: now, Text: text})
		})
	}

	if now.Sub(t.lastLoggedAt[kind]) < noticeLogInterval {
		return
	}
	t.lastLoggedAt[kind] = now

	log := t.logger
	switch kind {
	case NoticeNewDataDir:
		log.Warn("the data directory is new or restored", "reason", text)
	case NoticeReread:
		log.Warn("the application's table is read again; rows that were imported before are skipped", "reason", text)
	case noticeInvalidRow:
		log.Warn("a row is invalid, and later rows of its aggregate wait; `outlog intake list` says why", "first", text)
	default:
		log.Warn("a row was imported with a warning", "reason", text)
	}
}
