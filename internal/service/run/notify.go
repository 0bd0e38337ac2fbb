package run

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/retry"
	"outlog/internal/engine/health"
	"outlog/node"
	"outlog/store"
)

// Notifications report each change of a node's health to a webhook or a command.
//
// Invariants, each with its test:
//
//  1. Every reason that needs attention (health.Urgent) leads to a message (TestNotify).
//  2. An alarm is sent only while its trouble exists, and an all-clear only after an alarm.
//     Trouble that comes and goes causes no flood (TestPace).
//  3. A restart repeats nothing and forgets nothing, because the last message is in the
//     log's history (TestNotify).
//  4. A message that cannot be sent is a health reason itself (TestFailedNotificationShows).

const (
	lookEvery = 5 * time.Second
	// failureShown is how long a failed notification remains a warning after it became obsolete.
	failureShown = 24 * time.Hour
	// notifyComponent is the component of the reason that reports a failed notification.
	notifyComponent = "notify"
)

// Notify sends each change of n's health to the recipient until ctx ends.
func Notify(ctx context.Context, n *node.Node, to *Recipient, log *slog.Logger) {
	var failed atomic.Pointer[sendFailure]
	n.AddReasons(func(context.Context) []node.Reason { return failed.Load().reasons(to.name) })
	p, stored := newPace(lastTold(ctx, n.Store()), time.Now()), true
	for retry.Pause(ctx, lookEvery) {
		list := slices.DeleteFunc(n.Health(ctx), func(r node.Reason) bool { return r.Component == notifyComponent })
		if ctx.Err() != nil {
			return
		}
		summary := admin.Summary(list)
		if p.due(time.Now(), summary) {
			err := to.post(ctx, report(summary, list, n.Store().Path()))
			if ctx.Err() != nil && err != nil {
				return
			}
			p.tried(time.Now(), summary, err == nil)
			if err != nil {
				log.Warn("notification not sent, trying again", "to", to.name, "summary", summary, "error", retry.FirstLine(err.Error()))
				failed.Store(&sendFailure{at: time.Now(), text: retry.FirstLine(err.Error()), pending: true})
				continue
			}
			log.Info("notification sent", "to", to.name, "summary", summary)
			failed.Store(nil)
			stored = false
		} else if f := failed.Load(); f != nil && summary == p.told {
			failed.Store(&sendFailure{at: f.at, text: f.text})
		}
		if !stored { // the database itself may have been the problem
			stored = remember(ctx, n.Store(), p.told) == nil
		}
	}
}

// report returns the message for a node's reasons.
func report(summary string, list []node.Reason, database string) message {
	m := message{Text: summary, Summary: summary, Well: summary == admin.Well, Log: database, Health: list}
	for _, r := range health.Urgent(list) {
		m.Text += "\n" + r.String() + ". What to do: " + r.Advice
	}
	return m
}

// sendFailure is the latest attempt to send a notification, if that attempt failed.
type sendFailure struct {
	at      time.Time
	text    string
	pending bool // the message will be sent again
}

// reasons reports the failure: as a problem while the message is pending, and as a warning once
// the message is obsolete, because the next alarm would probably be lost too.
func (f *sendFailure) reasons(recipient string) []node.Reason {
	if f == nil || time.Since(f.at) > failureShown {
		return nil
	}
	r := node.Reason{Component: notifyComponent, Symptom: health.Unnotified, Severity: health.Warning,
		Detail: fmt.Sprintf("the last notification to %s failed: %s", health.Printable(recipient), health.Printable(f.text)),
		Advice: "fix the webhook or command that receives notifications; alarms do not reach you until then"}
	if f.pending {
		r.Severity = health.Problem
	}
	return []node.Reason{r}
}

// notified is the kind of a message's history entry.
const notified = "notified"

// formerWell is admin.Well as earlier versions stored it.
const formerWell = "Events move."

// lastTold returns the summary of the last message, or admin.Well if there was none.
func lastTold(ctx context.Context, db *store.DB) string {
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
