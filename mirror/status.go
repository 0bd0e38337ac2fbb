package mirror

import (
	"time"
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
func (m *Mirror) Status() Status {
	s := *m.status.Load()
	s.OutageSince, s.LastError = m.outage.Status()
	return s
}

func (s *Status) add(d done) {
	s.Position, s.Seq = max(s.Position, d.Position), d.place.Seq
	s.Imported += d.Imported
	s.Late += d.Late
	s.Seen += d.Seen
	s.Foreign += d.Foreign
}

// update changes the status. Only the goroutine in Run does.
func (m *Mirror) update(fn func(*Status)) {
	s := *m.status.Load()
	fn(&s)
	m.status.Store(&s)
}
