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
	switch {
	case m.LogID == "":
		return foreign, ""
	case m.LogID != logID:
		return diverged, "it belongs to log " + m.LogID + ", so the mirrored log was recovered or replaced"
	case k.Holds == m.Record.EventID:
		return seen, ""
	case k.Holds != "":
		return diverged, fmt.Sprintf("the mirror has event %s at this position", k.Holds)
	case k.HeldAt != 0:
		return diverged, fmt.Sprintf("the mirror has this event at position %d", k.HeldAt)
	}

	position := m.Record.Position
	if position <= k.Pruned {
		if k.Newer {
			return diverged, fmt.Sprintf(
				"the mirror has pruned through position %d, and all those events were older", k.Pruned)
		}

		// A pruned event cannot be looked up. But an aggregate's events arrive in version order, so
		// an old version is normally a duplicate. The exception is a dead event that the relay has
		// skipped and now publishes. It arrives out of log order, and with a new sequence.
		isInLogOrder := m.Prev < position
		isRedelivered := m.Seq <= k.Seq
		if !k.Ahead && (isInLogOrder || isRedelivered) {
			return seen, ""
		}
	}

	followsWithoutGap := k.Before
	if followsWithoutGap && position < k.Head {
		return late, ""
	}

	// With Options.Now, the cursor can have a sequence but no event. Any event may then come first.
	isFirstEvent := k.EventID == "" && k.Seq > 0
	if followsWithoutGap || isFirstEvent {
		return next, ""
	}
	return missing, ""
}
