package mirror

import "time"

// Status is a snapshot of a mirror's state, for operators and metrics.
type Status struct {
	// Position is the highest position imported since New, or 0 if there is none.
	Position int64
	// Seq is the sequence of the last message that the mirror has seen.
	Seq uint64
	// Imported counts the events imported since New.
	Imported int64
	// Late counts the imported events that arrived after events with higher positions.
	Late int64
	// Seen counts the messages whose events the mirror already had.
	Seen int64
	// Foreign counts the stream messages that were not published by an outlog relay.
	Foreign int64
	// OutageSince is when the stream or the database became unavailable, or zero if both
	// work.
	OutageSince time.Time
	// LastError is the latest error of the current outage.
	LastError string
}

// Status returns the mirror's state. It is safe for concurrent use.
func (m *Mirror) Status() Status {
	s := *m.status.Load()
	s.OutageSince, s.LastError = m.outage.Status()
	return s
}
