package mirror

import (
	"fmt"

	"outlog/outbox"
)

// messageClass says how a message relates to the mirror's log.
type verdict int

const (
	next     verdict = iota // The event continues the log.
	late                    // The event is new, but the mirror already has higher positions.
	seen                    // The mirror has the event, or has pruned it.
	foreign                 // The message was not published by a relay.
	missing                 // Events before this one are missing.
	diverged                // The event contradicts the mirror's log.
)

// classify compares a message with what the mirror knows about its event. reason is set only for
// classDiverged.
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
