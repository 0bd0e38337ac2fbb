package intake

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"
)

// statusTracker publishes the status of an intake. The jobs report to it, and any goroutine may read.
type statusTracker struct {
	status       atomic.Pointer[Status]
	logger       *slog.Logger
	lastLoggedAt map[Kind]time.Time
}

func newStatusTracker(source string, opts Options) *statusTracker {
	t := &statusTracker{logger: opts.Logger, lastLoggedAt: map[Kind]time.Time{}}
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

// update changes the status. Only the goroutine in Begin or Run calls it.
func (t *statusTracker) update(change func(*Status)) {
	s := t.get()
	change(&s)
	t.status.Store(&s)
}

// noticeLogInterval limits how often each kind of notice is logged, because every row may cause one.
const noticeLogInterval = time.Minute

// reportNotice replaces the status's notice of the same kind, and logs the new notice.
func (t *statusTracker) reportNotice(kind Kind, text string) {
	now := time.Now()
	if kind != noticeInvalidRow {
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
	case Fresh:
		log.Warn("the data directory is new or restored", "reason", text)
	case Reread:
		log.Warn("the application's table is read again; rows that were imported before are skipped", "reason", text)
	case noticeInvalidRow:
		log.Warn("a row is invalid, and later rows of its aggregate wait; `outlog intake list` says why", "first", text)
	default:
		log.Warn("a row was imported with a warning", "reason", text)
	}
}
