package health

import (
	"fmt"

	"outlog/internal/base/human"
)

// Unreadable counts the events of one type and version that a consumer's route cannot convert or decode.
type Unreadable struct {
	Consumer string          `json:"consumer"`
	Type     string          `json:"type"`
	State    UnreadableState `json:"state"`
	Events   int64           `json:"events"`
	FirstID  string          `json:"first_event_id"`
	Problem  string          `json:"error"` // that of the first

	IsNewer bool `json:"-"` // A later release has appended them, as after a rollback.
}

// UnreadableState says where unreadable events are.
type UnreadableState string

// The states of unreadable events.
const (
	UnreadableWaiting  UnreadableState = "waiting"
	UnreadableDead     UnreadableState = "dead"
	UnreadableReminder UnreadableState = "delayed"
)

// Reason describes the events, and says what to do.
func (u Unreadable) Reason() Reason {
	events := human.Count(u.Events, string(u.State)+" event", string(u.State)+" events")
	detail := fmt.Sprintf("%s cannot read %s of type %s, such as %s: %s",
		human.Printable(u.Consumer), events, human.Printable(u.Type), u.FirstID, human.Printable(u.Problem))
	advice := "give the route an upcaster for that payload"
	if u.IsNewer && u.State == UnreadableDead {
		advice = "a newer release has appended that version, so retry each event once that release runs again"
	} else if u.IsNewer {
		advice = "a newer release has appended that version; each event waits without using attempts, and runs when that release returns"
	}
	if u.State != UnreadableWaiting && !u.IsNewer {
		advice += ", or give each event up with `outlog discard ID --reason TEXT`"
	}
	return RemindersUnreadable.Reason(TimerStage, detail, advice)
}
