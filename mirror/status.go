package mirror

import "time"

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
