package run

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/internal/service"
	"outlog/internal/service/notify"
	"outlog/internal/upkeep/health"
	"outlog/node"
	"outlog/store"
)

// Notifications report a node's incidents to a webhook or a command.
//
// Invariants, each with its test:
//
//  1. Every new incident leads to one alarm (TestNotify, TestRandomIncidents).
//  2. An alarm is sent only while its trouble exists, and an all-clear only after an alarm.
//     Repeats and all-clears are rationed (TestPace).
//  3. A restart repeats nothing and forgets nothing, because incidents and messages are in the
//     log's history (TestNotify).
//  4. A message that cannot be sent is a health reason itself (TestFailedNotificationShows).
//  5. A service that exits because it has lost its log tries once to send an alarm (TestLastAlarm).

const (
	// failureShown is how long a failed notification remains a warning after it became obsolete.
	failureShown = 24 * time.Hour
	// lastAlarmWithin bounds how long an alarm delays the exit of the process.
	lastAlarmWithin = 10 * time.Second
	// notifyComponent is the component of the reason that reports a failed notification.
	notifyComponent = "notify"
)

// Notify sends n's incidents to the recipient until ctx ends. host is the console's public name, or "".
// restored says that the log is a backup, which knows nothing of the alarm that has led to its restore.
func Notify(ctx context.Context, n *node.Node, to *notify.Recipient, host string, restored bool, log *slog.Logger) {
	defer sendLastAlarm(ctx, n.Store(), to, log)
	var failed atomic.Pointer[sendFailure]
	n.AddReasons(func(context.Context) []node.Reason { return failed.Load().reasons(to.Name) })
	p := newPace(restored || lastMessage(ctx, n.Store()) != admin.Well, time.Now())
	unstored := "" // the summary of the last message, until the history has it
	for c, ok := n.Watch().Next(ctx); ok; c, ok = n.Watch().Next(ctx) {
		c.Reasons = slices.DeleteFunc(slices.Clone(c.Reasons), func(r node.Reason) bool { return r.Component == notifyComponent })
		c.Incidents = slices.DeleteFunc(slices.Clone(c.Incidents), func(i health.Incident) bool { return i.Component == notifyComponent })
		if what := p.due(c); p.allows(c.At, what) {
			m := report(ctx, n.Store(), c, what, host)
			err := post(ctx, to, m)
			if ctx.Err() != nil && err != nil {
				return
			}
			if errors.Is(err, notify.ErrSkipped) { // it stays out of the history, so the next start offers it again
				p.tried(c, what, true)
				log.Info("notification skipped", "to", to.Name, "summary", m.Summary, "reason", err)
				continue
			}
			if p.tried(c, what, err == nil); err != nil {
				log.Warn("notification not sent, trying again", "to", to.Name, "summary", m.Summary, "error", retry.FirstLine(err.Error()))
				failed.Store(&sendFailure{at: time.Now(), err: err, pending: true})
				continue
			}
			log.Info("notification sent", "to", to.Name, "summary", m.Summary)
			failed.Store(nil)
			if unstored = m.Summary; m.Well {
				unstored = admin.Well
			}
		} else if f := failed.Load(); f != nil && what == nothing {
			failed.Store(&sendFailure{at: f.at, err: f.err})
		}
		if unstored != "" && remember(ctx, n.Store(), unstored) == nil { // the database itself may have been the problem
			unstored = ""
		}
	}
}

// sendLastAlarm sends an alarm if ctx has ended because the log is lost. The process then exits before
// an incident can open. The message has no link, because the console ends too.
func sendLastAlarm(ctx context.Context, db *store.DB, to *notify.Recipient, log *slog.Logger) {
	cause := context.Cause(ctx)
	if !service.LogIsLost(cause) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastAlarmWithin)
	defer cancel()
	since, trouble := db.Trouble()
	reasons := health.Evaluate(health.Facts{Now: time.Now(), Database: health.Database{Since: since, Unwritable: cmp.Or(trouble, cause)}})
	m := report(ctx, db, health.Check{Reasons: reasons}, alarm, "")
	m.Text = "outlog is exiting. " + m.Text
	switch err := post(ctx, to, m); {
	case errors.Is(err, notify.ErrSkipped):
		log.Info("notification skipped", "to", to.Name, "summary", m.Summary, "reason", err)
	case err != nil:
		log.Warn("notification not sent", "to", to.Name, "summary", m.Summary, "error", retry.FirstLine(err.Error()))
	default:
		log.Info("notification sent", "to", to.Name, "summary", m.Summary)
	}
}

// inert keeps ids and responses from becoming mentions or links in a chat. It changes them visibly,
// because people copy from alarms.
var inert = strings.NewReplacer("<", "‹", ">", "›", "@", "(at)", "](", "] (", "://", "[:]//", "ww.", "ww[.]", "wW.", "wW[.]", "Ww.", "Ww[.]", "WW.", "WW[.]")

// report returns the message for a check.
func report(ctx context.Context, db *store.DB, c health.Check, what news, host string) message {
	summary := admin.Headline(c.Reasons)
	summary = inert.Replace(summary)
	m := message{Text: summary, Summary: summary, Well: what == allClear, Alarm: what >= repeat, Log: db.Path(), Health: c.Reasons}
	if what == update {
		m.Text = "An incident has ended, but others remain. " + summary
	}
	for _, r := range health.Urgent(c.Reasons) {
		m.Text += "\n" + inert.Replace(r.String()+". What to do: "+r.Advice)
		name, isTarget := r.Key().Consumer()
		if isTarget && r.Symptom != health.Dead {
			m.Text += inert.Replace(lastResponse(ctx, db, name))
		}
		if host == "" {
			continue
		}
		link := "https://" + host + "/status"
		if isTarget {
			link += "/target/" + url.PathEscape(name)
		}
		if m.URL = cmp.Or(m.URL, link); !slices.Contains(strings.Split(m.Text, "\n"), link) {
			m.Text += "\n" + link
		}
	}
	return m
}

// quoted is how many characters of a response an alarm quotes.
const quoted = 200

// lastResponse returns a line with the body of a target's last response, if that was a failure and had one.
func lastResponse(ctx context.Context, db *store.DB, name string) string {
	p, err := parked.ReadProgress(ctx, db.Reader(), name)
	_, body, _ := strings.Cut(p.Last.Answer, "\n")
	if body = strings.Join(strings.Fields(body), " "); err != nil || !p.Last.Failed || body == "" {
		return ""
	}
	return fmt.Sprintf("\nIts last response: %.*q", quoted, body)
}

// sendFailure is the latest attempt to send a notification, if that attempt failed.
type sendFailure struct {
	at      time.Time
	err     error
	pending bool // the message will be sent again
}

// reasons reports the failure: as a problem while the message is pending, and as a warning once
// the message is obsolete, because the next alarm would probably be lost too.
func (f *sendFailure) reasons(recipient string) []node.Reason {
	if f == nil || time.Since(f.at) > failureShown {
		return nil
	}
	r := node.Reason{Component: notifyComponent, Symptom: health.Unnotified, Severity: health.Warning,
		Detail: fmt.Sprintf("the last notification to %s failed: %s", human.Printable(recipient), human.Printable(retry.FirstLine(f.err.Error()))),
		Advice: "fix the webhook or command that receives notifications; alarms do not reach you until then"}
	for key, failure := range map[string]error{"notify_when": notify.ErrWhen, "notify_body": notify.ErrBody} {
		if errors.Is(f.err, failure) {
			r.Advice = "correct " + key + " and restart; alarms do not reach you until then"
		}
	}
	if f.pending {
		r.Severity = health.Problem
	}
	return []node.Reason{r}
}

// notified is the kind of a message's history entry.
const notified = "notified"

// formerWell is admin.Well as earlier versions stored it.
const formerWell = "Events move."

// lastMessage returns the summary of the last message, or admin.Well if there was none.
func lastMessage(ctx context.Context, db *store.DB) string {
	told := admin.Well
	// After a read error a message is at worst sent twice.
	_, _ = store.Found(db.Reader().QueryRowContext(ctx, `SELECT error FROM outlog_attempts WHERE outcome = 'notified' ORDER BY id DESC LIMIT 1`), &told)
	if told == formerWell {
		return admin.Well
	}
	return told
}

func remember(ctx context.Context, db *store.DB, summary string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return db.UpdateLazy(ctx, func(tx *store.Tx) error { return health.Note(ctx, tx, tx.Now(), notified, summary) })
}

// message is the JSON document of a notification.
type message struct {
	Text    string        `json:"text"` // the summary, then a line for each reason
	Summary string        `json:"summary"`
	Well    bool          `json:"well"`
	Alarm   bool          `json:"alarm"`         // it reports new trouble
	URL     string        `json:"url,omitempty"` // the console's page for the worst reason
	At      time.Time     `json:"at"`
	Host    string        `json:"host"`
	Log     string        `json:"log"` // path of the database
	Health  []node.Reason `json:"health"`
	Test    bool          `json:"test,omitempty"`
}

// post adds the time and the origin to a message, and sends it.
func post(ctx context.Context, to *notify.Recipient, m message) error {
	m.At = time.Now().UTC()
	m.Host, _ = os.Hostname() // the message is useful without it
	m.Text += "\n" + strings.Trim(m.Host+", "+m.Log, ", ")
	if m.Health == nil {
		m.Health = []node.Reason{}
	}
	body, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return to.Send(ctx, notify.Document{JSON: body, Text: m.Text, Test: m.Test})
}

// SendTestNotification sends a notification that is marked as a test, and returns the recipient's error.
func SendTestNotification(ctx context.Context, to *notify.Recipient) error {
	const text = "This is a test notification from outlog."
	return post(ctx, to, message{Text: text, Summary: text, Well: true, Test: true})
}
