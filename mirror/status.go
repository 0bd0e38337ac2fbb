package mirror

import (
	"time"

	"outlog/internal/retry"
)

// Status is a mirror's state, for people and metrics.
type Status struct {
	Position    int64     // the highest imported since New, 0: none
	Seq         uint64    // of the last message seen
	Imported    int64     // events since New
	Late        int64     // of them, the late ones
	Seen        int64     // messages whose event was held already
	Foreign     int64     // messages that no relay wrote
	OutageSince time.Time // zero while stream and database answer
	LastError   string    // of the outage
}

// Status returns the mirror's state. Safe from any goroutine.
func (m *Mirror) Status() Status { return *m.status.Load() }

func (s *Status) add(d done) {
	s.Position, s.Seq = max(s.Position, d.Position), d.place.Seq
	s.Imported += d.Imported
	s.Late += d.Late
	s.Seen += d.Seen
	s.Foreign += d.Foreign
}

// trouble records a failed try, logs the start of an outage, and returns how long to
// wait.
func (m *Mirror) trouble(err error) time.Duration {
	m.failures++
	if m.outage.Begins() {
		m.opts.Logger.Warn("the mirror is held up", "seq", m.place.Seq, "error", err)
		m.update(func(s *Status) { s.OutageSince = time.Now() })
	}
	m.update(func(s *Status) { s.LastError = err.Error() })
	return retry.Jitter(10*time.Millisecond, time.Second, m.failures)
}

// recovered logs the end of an outage.
func (m *Mirror) recovered() {
	m.failures = 0
	if after, was := m.outage.Ends(); was {
		m.opts.Logger.Info("the mirror goes on", "seq", m.place.Seq, "held_up_for", after)
		m.update(func(s *Status) { s.OutageSince, s.LastError = time.Time{}, "" })
	}
}

// update changes the status. Only the goroutine in Run does.
func (m *Mirror) update(fn func(*Status)) {
	s := m.Status()
	fn(&s)
	m.status.Store(&s)
}
