package mirror

import (
	"fmt"

	"outlog/outbox"
)

// verdict says what the mirror does with a message.
type verdict int

const (
	next     verdict = iota // the log's next event
	late                    // an event at a lower position than others that are here
	seen                    // here already
	foreign                 // not written by a relay
	missing                 // there are events before it that are not here
	diverged                // contradicts what the mirror holds
)

// decide judges a message by what the mirror knows about its event. why says what has
// diverged.
//
// Pruned events cannot be looked up. But an aggregate's events come in the order of their
// versions, except for a dead event that the relay has skipped and that comes late; and a
// new stream repeats events in the order of the log.
func decide(logID string, k outbox.Known, m *Message) (v verdict, why string) {
	p := m.Record.Position
	switch {
	case m.LogID == "":
		return foreign, ""
	case m.LogID != logID:
		return diverged, "it is of log " + m.LogID + ", so the mirrored log was recovered or replaced"
	case k.Holds == m.Record.EventID:
		return seen, ""
	case k.Holds != "":
		return diverged, fmt.Sprintf("the mirror has event %s at this position", k.Holds)
	case k.HeldAt != 0:
		return diverged, fmt.Sprintf("the mirror has this event at position %d", k.HeldAt)
	case p <= k.Pruned && k.Newer:
		return diverged, fmt.Sprintf("the mirror has pruned through position %d, and everything there was older", k.Pruned)
	case p <= k.Pruned && !k.Ahead && (m.Prev < p || m.Seq <= k.Seq):
		return seen, ""
	case p < k.Head && k.Before:
		return late, ""
	case k.Before, k.EventID == "" && k.Seq > 0: // it begins there
		return next, ""
	}
	return missing, ""
}
