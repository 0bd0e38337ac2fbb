package mirror

import (
	"fmt"

	"outlog/outbox"
)

// messageClass says how a message relates to the mirror's log.
type messageClass int

const (
	classNext      messageClass = iota // The event continues the log.
	classLate                          // The event is new, but the mirror already has higher positions.
	classDuplicate                     // The mirror has the event, or has pruned it.
	classForeign                       // The message was not published by a relay.
	classAfterGap                      // Events before this one are missing.
	classDiverged                      // The event contradicts the mirror's log.
)

// classify compares a message with what the mirror knows about its event. reason is set only for
// classDiverged.
func classify(logID string, known outbox.Known, msg *Message) (class messageClass, reason string) {
	switch {
	case msg.LogID == "":
		return classForeign, ""
	case msg.LogID != logID:
		return classDiverged, "it belongs to log " + msg.LogID + ", so the mirrored log was recovered or replaced"
	case known.Holds == msg.Record.EventID:
		return classDuplicate, ""
	case known.Holds != "":
		return classDiverged, fmt.Sprintf("the mirror has event %s at this position", known.Holds)
	case known.HeldAt != 0:
		return classDiverged, fmt.Sprintf("the mirror has this event at position %d", known.HeldAt)
	}

	position := msg.Record.Position
	if position <= known.Pruned {
		if known.Newer {
			return classDiverged, fmt.Sprintf(
				"the mirror has pruned through position %d, and all those events were older", known.Pruned)
		}

		// A pruned event cannot be looked up. But an aggregate's events arrive in version order, so
		// an old version is normally a duplicate. The exception is a dead event that the relay has
		// skipped and now publishes. It arrives out of log order, and with a new sequence.
		isInLogOrder := msg.Prev < position
		isRedelivered := msg.Seq <= known.Seq
		if !known.Ahead && (isInLogOrder || isRedelivered) {
			return classDuplicate, ""
		}
	}

	followsWithoutGap := known.Before
	if followsWithoutGap && position < known.Head {
		return classLate, ""
	}

	// With Options.Now, the cursor can have a sequence but no event. Any event may then come first.
	isFirstEvent := known.EventID == "" && known.Seq > 0
	if followsWithoutGap || isFirstEvent {
		return classNext, ""
	}
	return classAfterGap, ""
}
