package health

import (
	"context"
	"maps"
	"slices"
	"time"

	"outlog/internal/health/rules"
	"outlog/outbox"
)

// NotificationState tracks which incidents have been reported to the recipient of a node's
// notifications. It is a view of a Watch, which holds the data.
type NotificationState struct{ watch *Watch }

// NotificationStateOf returns the notification state of a watch. A node has at most one recipient.
func NotificationStateOf(w *Watch) NotificationState { return NotificationState{w} }

// earlierAlarmKey is a placeholder for an alarm that was sent, but of which the log has no record.
// It has no incident, so it counts as ended and leads to an all-clear.
var earlierAlarmKey = rules.Key{Name: "earlier"}

// RequestAllClear makes the node send an all-clear once it is healthy, by adding a placeholder for
// an alarm that was sent. A restored log needs that, because it has no record of the alarm that led
// to the restore. Call it after a health check.
func (n NotificationState) RequestAllClear() {
	n.watch.mu.Lock()
	defer n.watch.mu.Unlock()

	notified := map[rules.Key]rules.Incident{earlierAlarmKey: {}}
	maps.Copy(notified, n.watch.state.Notified)
	n.watch.state.Notified = notified
	n.watch.save.notified = notified
}

// ForgetSent makes the node report its open incidents again. Call it after a health check.
func (n NotificationState) ForgetSent() {
	n.watch.mu.Lock()
	defer n.watch.mu.Unlock()

	n.watch.state.Notified = nil
	n.watch.save.notified = nil
}

// Message is the content of a notification.
type Message struct {
	// Kind is empty if no message is due.
	Kind rules.MessageKind
	// News has the reasons of the incidents that have opened or become worse, or the pauses that a
	// reminder is about. Ongoing has all other reasons that need attention.
	News, Ongoing []Reason
	Improvements  []Improvement

	fromRules rules.Message
}

// Improvement is an incident that has ended, or is no longer critical.
type Improvement struct {
	Component string
	Cause     string // the short name of the cause that was last reported
	Ended     bool
}

// DueMessage returns the notification that should be sent after a health check; its Kind is empty
// if none is due. The rules decide which incidents it is about, and DueMessage adds their
// descriptions. News has the new or worse problems, and Ongoing the others.
func (n NotificationState) DueMessage(check Check) Message {
	n.watch.mu.Lock()
	state := n.watch.state
	n.watch.mu.Unlock()

	message := Message{fromRules: state.DueMessage()}
	message.Kind = message.fromRules.Kind
	for _, r := range NeedingAttention(check.Reasons) {
		if slices.Contains(message.fromRules.News, r.incidentKey()) {
			message.News = append(message.News, r)
		} else {
			message.Ongoing = append(message.Ongoing, r)
		}
	}

	// A pause is only a note, so the loop above has left it out.
	for _, r := range check.Reasons {
		pauseTimer := rules.TimerKey(r.Component, rules.PausedWithBacklog)
		if TargetPaused.Is(r) && slices.Contains(message.fromRules.Paused, pauseTimer) {
			message.News = append(message.News, r)
		}
	}

	for _, k := range message.fromRules.Improved {
		if k != earlierAlarmKey { // That placeholder has no incident to describe.
			message.Improvements = append(message.Improvements, Improvement{
				Component: k.Stage,
				Cause:     shortCauseName(k, state.Notified[k].Cause),
				Ended:     !state.Incidents[k].Open,
			})
		}
	}
	return message
}

// MarkSent records that a message was sent. The next Save adds its summary to the history.
func (n NotificationState) MarkSent(message Message, at time.Time, summary string) {
	n.watch.mu.Lock()
	defer n.watch.mu.Unlock()

	n.watch.state = n.watch.state.AfterMessage(message.fromRules)
	n.watch.save.notified = n.watch.state.Notified
	n.watch.save.enqueue(func(ctx context.Context, tx outbox.Execer) error { return storeNotification(ctx, tx, at, summary) })
}

// MarkSkipped records that the recipient does not want a message. That is not saved, so the next
// process offers the message again.
func (n NotificationState) MarkSkipped(message Message) {
	n.watch.mu.Lock()
	defer n.watch.mu.Unlock()
	n.watch.state = n.watch.state.AfterMessage(message.fromRules)
}
