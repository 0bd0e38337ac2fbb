package notify

import (
	"cmp"
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/node"
	"outlog/store"
)

// Message is the JSON document of a notification.
type Message struct {
	Text    string            `json:"text"` // The summary, followed by a line for each reason.
	Summary string            `json:"summary"`
	Kind    rules.MessageKind `json:"kind"`
	Healthy bool              `json:"well"`
	Alarm   bool              `json:"alarm"`         // The message reports a problem.
	URL     string            `json:"url,omitempty"` // The console's page for the first reason.
	At      time.Time         `json:"at"`
	Host    string            `json:"host"`
	Log     string            `json:"log"` // The path of the database.
	Health  []node.Reason     `json:"health"`
	Test    bool              `json:"test,omitempty"`
}

// messageKinds has, for each kind of message, the text before the summary and whether the message
// is an alarm.
var messageKinds = map[rules.MessageKind]struct {
	prefix  string
	isAlarm bool
}{
	rules.Alarm:    {"", true},
	rules.Worse:    {"It has become worse. ", true},
	rules.Flapping: {"This keeps coming back, so a relapse is now reported only once it has lasted 15 minutes. ", true},
	rules.Reminder: {"Reminder: this is not over. ", true},
	rules.Update:   {"It has become better, but it is not over. ", false},
	rules.AllClear: {"", false},
}

// chatEscaper keeps ids and receivers' responses from becoming mentions or links in a chat. It uses
// visible replacements rather than invisible characters, because people copy text from alarms.
// Advice is not escaped, because it quotes neither ids nor responses.
var chatEscaper = strings.NewReplacer(
	"<", "‹",
	">", "›",
	"@", "(at)",
	"](", "] (",
	"://", "[:]//",
	"ww.", "ww[.]", "wW.", "wW[.]", "Ww.", "Ww[.]", "WW.", "WW[.]",
)

// maxReasonsPerSection limits the new reasons that a text describes, and likewise the ongoing ones,
// because chats limit the length of a message.
const maxReasonsPerSection = 5

// Compose builds the notification for a message that is due. Its text lists the new problems, then
// the improvements, and then the ongoing problems. publicHost is the console's host name for links,
// and may be empty.
func Compose(db *store.Engine, due health.Message, allReasons []node.Reason, publicHost string) Message {
	kind := messageKinds[due.Kind]
	msg := Message{
		Summary: chatEscaper.Replace(health.Headline(allReasons)),
		Kind:    due.Kind,
		Healthy: due.Kind == rules.AllClear,
		Alarm:   kind.isAlarm,
		Log:     db.Path(),
		Health:  allReasons,
	}

	lines := []string{kind.prefix + msg.Summary}
	addSection := func(reasons []node.Reason) {
		for i, reason := range reasons {
			if i == maxReasonsPerSection {
				lines = append(lines, fmt.Sprintf("And %d more, which `outlog status` shows.", len(reasons)-i))
				return
			}

			lines = append(lines, describeReason(reason))
			if link := consoleLink(publicHost, reason); link != "" && !slices.Contains(lines, link) {
				msg.URL = cmp.Or(msg.URL, link)
				lines = append(lines, link)
			}
		}
	}

	addSection(due.News)
	for _, improvement := range due.Improvements {
		lines = append(lines, chatEscaper.Replace(describeImprovement(improvement)))
	}
	if len(lines) > 1 && len(due.Ongoing) > 0 {
		lines = append(lines, "Also:")
	}
	addSection(due.Ongoing)
	if due.Kind == rules.Update && len(due.Ongoing) == 0 {
		lines = append(lines,
			"The all-clear follows once the other problem has stayed away. If it kept coming back, that takes an hour.")
	}

	msg.Text = strings.Join(lines, "\n")
	return msg
}

// describeReason returns the line for a problem. A program's own check may give no advice.
func describeReason(reason node.Reason) string {
	problem := chatEscaper.Replace(withFullStop(reason.String()))
	if reason.Advice == "" {
		return problem
	}
	return problem + " What to do: " + reason.Advice
}

// withFullStop appends a full stop, unless the text ends with one or with a question mark.
func withFullStop(text string) string {
	if strings.HasSuffix(text, "?") || strings.HasSuffix(text, ".") {
		return text
	}
	return text + "."
}

// describeImprovement returns the line for an incident that has ended, or is no longer critical.
func describeImprovement(improvement health.Improvement) string {
	subject, _ := health.ConsumerName(improvement.Component)
	cause := improvement.Cause
	// The stored name of this cause means nothing to a reader, so say what needed the operator.
	if cause == rules.NeedsOperator.Name {
		cause = "dead events"
		if kind, _ := health.SplitStage(improvement.Component); kind == health.SourceStage {
			cause = "invalid rows"
		}
	}
	// This cause is named after max_disk, but a nearly full disk has it too.
	if cause == health.BudgetExhausted.Name() {
		cause = "no space for new events"
	}

	if improvement.Ended {
		return fmt.Sprintf("Ended: %s (%s).", subject, cause)
	}
	return fmt.Sprintf("No longer critical: %s (%s).", subject, cause)
}

// consoleLink returns the console's page for a reason, or "" if the console has no public name.
func consoleLink(host string, r node.Reason) string {
	if host == "" {
		return ""
	}
	if name, isTarget := health.ConsumerName(r.Component); isTarget {
		return "https://" + host + "/status/target/" + url.PathEscape(name)
	}
	return "https://" + host + "/status"
}

// SendTest sends a test notification. It is padded to the size of the largest alarm, so that it
// reveals the recipient's size limit. shortenedTo is 0 unless the message had to be shortened.
func (r *Recipient) SendTest(ctx context.Context) (shortenedTo int, err error) {
	const summary = "This is a test notification from outlog."
	filler := strings.Repeat("This text only makes the test as large as the largest alarm. ", 5)
	sample := health.SettingSuspicious.Reason(health.NotifyStage, filler, filler)

	msg := Message{
		Text:    summary,
		Summary: summary,
		Kind:    "test",
		Healthy: true,
		Test:    true,
	}
	for range 2 * maxReasonsPerSection {
		msg.Text += "\n" + sample.Detail + sample.Advice
		msg.Health = append(msg.Health, sample)
	}
	return r.SendMessage(ctx, msg)
}

// SendStartFailure sends the alarm for a service that cannot start. It sends it directly, because
// there is no open log in which to store an incident.
func (r *Recipient) SendStartFailure(ctx context.Context, database, detail string, since time.Time) error {
	const summary = "outlog cannot start, so no events are delivered."
	reason := health.NotStarted.ReasonSince(health.ProcessStage, since, detail,
		"remove the cause; the application runs, its rows wait, and outlog tries again by itself")
	text := summary + "\n" + chatEscaper.Replace(withFullStop(detail)) + " What to do: " + reason.Advice

	_, err := r.SendMessage(ctx, Message{
		Text:    text,
		Summary: summary,
		Kind:    rules.Alarm,
		Alarm:   true,
		Log:     database,
		Health:  []node.Reason{reason},
	})
	return err
}
