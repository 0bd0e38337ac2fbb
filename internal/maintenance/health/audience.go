package health

import (
	"maps"
	"slices"
	"time"

	"outlog/internal/maintenance/health/rules"
)

// NotificationState tracks which incidents have been reported to the recipient of a node's
// notifications. It is a view of a Watch, which holds the data.
type Audience struct{ w *Watch }

// NotificationStateOf returns the notification state of a watch. A node has at most one recipient.
func AudienceOf(w *Watch) Audience { return Audience{w} }

// earlierAlarmKey is a placeholder for an alarm that was sent, but of which the log has no record.
// It has no incident, so it counts as ended and leads to an all-clear.
var earlierTrouble = rules.Key{Name: "earlier"}

// RequestAllClear makes an all-clear follow once the node is healthy. A restored log needs that,
// because it has no record of the alarm that led to the restore. Call it after a health check.
func (a Audience) OweAllClear() {
	a.w.mu.Lock()
	defer a.w.mu.Unlock()

	told := map[rules.Key]rules.Incident{earlierTrouble: {}}
	maps.Copy(told, a.w.state.Told)
	a.w.state.Told = told
	a.w.unsaved.heard = told
}

// Message is the content of a notification.
type Message struct {
	// Kind is empty if no message is due.
	Kind rules.Kind
	// News has the reasons of the incidents that have opened or become worse, or the pauses that a
	// reminder is about. Ongoing has all other reasons that need attention.
	News, Rest []Reason
	Better     []Improvement

	due rules.Message
}

// Improvement is an incident that has ended, or is no longer critical.
type Improvement struct {
	Component string
	Cause     string // It is the short name of the cause that was last reported.
	Ended     bool
}

// Due returns the message that should be sent after a check.
func (a Audience) Due(c Check) Message {
	a.w.mu.Lock()
	state := a.w.state
	a.w.mu.Unlock()

	m := Message{due: state.Due()}
	m.Kind = m.due.Kind
	for _, r := range Urgent(c.Reasons) {
		if slices.Contains(m.due.News, r.incident()) {
			m.News = append(m.News, r)
		} else {
			m.Rest = append(m.Rest, r)
		}
	}

	for _, r := range c.Reasons {
		pauseTimer := rules.Key{Stage: r.Component, Name: rules.Withheld.Name}
		if TargetPaused.Is(r) && slices.Contains(m.due.Paused, pauseTimer) {
			m.News = append(m.News, r)
		}
	}

	for _, k := range m.due.Better {
		if k != earlierTrouble {
			m.Better = append(m.Better, Improvement{
				Component: k.Stage,
				Cause:     state.Told[k].Cause,
				Ended:     !state.Incidents[k].Open,
			})
		}
	}
	return m
}

// MarkSent records that a message was sent. The next Save adds its summary to the history.
func (a Audience) Sent(m Message, at time.Time, summary string) {
	a.w.mu.Lock()
	defer a.w.mu.Unlock()

	a.w.state = a.w.state.After(m.due)
	a.w.unsaved.heard = a.w.state.Told
	a.w.unsaved.addNote(at, notified, summary)
}

// MarkSkipped records that the recipient does not want a message. That is not saved, so the next
// process offers the message again.
func (a Audience) Skipped(m Message) {
	a.w.mu.Lock()
	defer a.w.mu.Unlock()
	a.w.state = a.w.state.After(m.due)
}
