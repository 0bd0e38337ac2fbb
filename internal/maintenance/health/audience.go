package health

import (
	"maps"
	"slices"
	"time"

	"outlog/internal/maintenance/health/rules"
)

// Audience follows what the recipient of a node's notifications was told.
type Audience struct{ w *Watch }

// AudienceOf returns the audience of a watch. A node has one recipient at most.
func AudienceOf(w *Watch) Audience { return Audience{w} }

// earlierTrouble stands for an alarm that the log knows nothing more of. It ends at once, so an all-clear follows.
var earlierTrouble = rules.Key{Name: "earlier"}

// OweAllClear makes an all-clear follow, unless there is trouble. It is for a restored log, which
// knows nothing of the alarm that has led to its restore. Call it after a check.
func (a Audience) OweAllClear() {
	a.w.mu.Lock()
	defer a.w.mu.Unlock()
	told := map[rules.Key]rules.Incident{earlierTrouble: {}}
	maps.Copy(told, a.w.state.Told)
	a.w.state.Told, a.w.unsaved.heard = told, told
}

// Message is what the recipient does not know yet.
type Message struct {
	Kind rules.Kind // "" if no message is due
	// News has the reasons of the incidents that have opened or grown, or the pauses that it reminds of. Rest
	// has all others that need attention.
	News, Rest []Reason
	Better     []Improvement

	due rules.Message
}

// Improvement is an incident that has ended, or is no longer critical.
type Improvement struct {
	Component string
	Cause     string // in a word or two, as it was told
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
		if TargetPaused.Is(r) && slices.Contains(m.due.Paused, rules.Key{Stage: r.Component, Name: rules.Withheld.Name}) {
			m.News = append(m.News, r)
		}
	}
	for _, k := range m.due.Better {
		if k != earlierTrouble {
			m.Better = append(m.Better, Improvement{k.Stage, state.Told[k].Cause, !state.Incidents[k].Open})
		}
	}
	return m
}

// Sent notes that the recipient has a message. The history gets its summary with the next Save.
func (a Audience) Sent(m Message, at time.Time, summary string) {
	a.w.mu.Lock()
	defer a.w.mu.Unlock()
	a.w.state = a.w.state.After(m.due)
	a.w.unsaved.heard = a.w.state.Told
	a.w.unsaved.addNote(at, notified, summary)
}

// Skipped notes that the recipient does not want a message. Only this process remembers that.
func (a Audience) Skipped(m Message) {
	a.w.mu.Lock()
	defer a.w.mu.Unlock()
	a.w.state = a.w.state.After(m.due)
}
