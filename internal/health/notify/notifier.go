package notify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/internal/service"
	"outlog/node"
)

const (
	// A failed message is retried after minRetryDelay, doubling up to maxRetryDelay.
	minRetryDelay = 10 * time.Second
	maxRetryDelay = 10 * time.Minute
	// failureLifetime is how long the node's health shows a failed attempt to send a notification.
	failureLifetime = 24 * time.Hour
	// lastAlarmTimeout bounds how long an alarm delays the exit of the process.
	lastAlarmTimeout = 10 * time.Second
)

// Options is what Run needs besides its node and its recipient.
type Options struct {
	Host          string // The console's host name for links. It may be empty.
	NeedsAllClear bool   // Send an all-clear once the node is healthy, even without a recorded alarm.
	IsRestored    bool   // The recipient has had later messages than the log records, so tell it the state again.
	Logger        *slog.Logger
}

// notifier is the state of Run.
type notifier struct {
	Options
	node      *node.Engine
	recipient *Recipient
	state     health.NotificationState

	lastFailure atomic.Pointer[sendFailure] // A successful attempt resets it to nil.
	retryAt     time.Time
	retryDelay  time.Duration
}

// Run sends alarms, reminders and all-clears about a node's health to the recipient, until ctx
// ends.
func Run(ctx context.Context, n *node.Engine, recipient *Recipient, opts Options) {
	sender := &notifier{
		Options:   opts,
		node:      n,
		recipient: recipient,
		state:     health.NotificationStateOf(n.Watch()),
	}
	defer sender.sendLastAlarm(ctx)
	n.AddCheck(func(context.Context) []node.Reason { return sender.lastFailure.Load().reasons(recipient.Name) })
	n.SetRecipientTest(sender.sendTest)

	for {
		check, ok := n.Watch().Next(ctx)
		if !ok {
			return
		}
		// This is inside the loop because these calls must follow the first health check.
		if sender.IsRestored {
			sender.state.ForgetSent()
		}
		if sender.NeedsAllClear || sender.IsRestored {
			sender.state.RequestAllClear()
		}
		sender.NeedsAllClear, sender.IsRestored = false, false

		sender.handleCheck(ctx, check)
	}
}

// handleCheck sends the message that is due after a health check, if any. Messages always describe
// the current state, so an unsent alarm is dropped when its problem ends.
func (n *notifier) handleCheck(ctx context.Context, check health.Check) {
	if health.IsOfPausedCopy(check.Reasons) {
		return
	}

	// The notifier does not report its own failures to the recipient.
	check.Reasons = slices.DeleteFunc(slices.Clone(check.Reasons), func(r node.Reason) bool {
		return r.Component == health.NotifyStage
	})

	due := n.state.DueMessage(check)
	if due.Kind == "" {
		// Nothing is due, so a message that failed earlier is obsolete.
		if last := n.lastFailure.Load(); last != nil {
			n.lastFailure.CompareAndSwap(last, &sendFailure{at: last.at, err: last.err, willRetry: false})
		}
		return
	}
	hasTestPassed := n.lastFailure.Load() == nil
	if check.At.Before(n.retryAt) && !hasTestPassed {
		return
	}

	db := n.node.Store()
	msg := Compose(db, due, check.Reasons, n.Host)
	err := n.send(ctx, msg)
	switch {
	case err == nil:
		n.lastFailure.Store(nil)
		n.retryDelay = 0
		n.state.MarkSent(due, db.Now(), msg.Summary)
		_ = health.Save(ctx, db, n.node.Watch()) // After an error, the next health check saves it.
	case errors.Is(err, ErrSkipped):
		n.state.MarkSkipped(due)
	case ctx.Err() == nil: // An attempt that a shutdown has interrupted is no failure.
		n.Logger.Warn("notification not sent, trying again",
			"to", n.recipient.Name, "summary", msg.Summary, "error", retry.FirstLine(err.Error()))
		n.lastFailure.Store(&sendFailure{at: time.Now(), err: err, willRetry: true})
		n.retryDelay = min(max(2*n.retryDelay, minRetryDelay), maxRetryDelay)
		n.retryAt = check.At.Add(n.retryDelay)
	}
}

// sendTest sends a test message. Its success ends the report of an earlier failure, and the wait for the next attempt.
func (n *notifier) sendTest(ctx context.Context) error {
	if _, err := n.recipient.SendTest(ctx); err != nil {
		return err
	}

	// A test has other fields than an alarm, so it proves nothing about an expression.
	if last := n.lastFailure.Load(); last != nil && !errors.Is(last.err, ErrWhen) && !errors.Is(last.err, ErrBody) {
		n.lastFailure.CompareAndSwap(last, nil)
	}
	return nil
}

// send makes one attempt. It logs a message that was sent or skipped, and leaves failures to the
// caller.
func (n *notifier) send(ctx context.Context, msg Message) error {
	shortenedTo, err := n.recipient.SendMessage(ctx, msg)

	attrs := []any{"to", n.recipient.Name, "kind", msg.Kind, "summary", msg.Summary}
	if shortenedTo > 0 {
		attrs = append(attrs, "shortened_to_bytes", shortenedTo)
	}

	switch {
	case err == nil:
		n.Logger.Info("notification sent", attrs...)
	case errors.Is(err, ErrSkipped):
		n.Logger.Info("notification skipped", append(attrs, "reason", err)...)
	}
	return err
}

// sendLastAlarm sends an alarm if the service is stopping because the log's file has disappeared or
// the disk has failed to write. Such a stop comes too soon for the regular health checks to raise
// an alarm. The message has no link, because the console stops too.
func (n *notifier) sendLastAlarm(ctx context.Context) {
	cause := context.Cause(ctx)
	if !service.IsLogLost(cause) {
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastAlarmTimeout)
	defer cancel()

	db := n.node.Store()
	since, writeErr := db.Trouble()
	facts := health.Facts{
		Now:      time.Now(),
		Database: health.Database{FailingSince: since, WriteError: cmp.Or(writeErr, cause)},
	}
	reasons := health.Evaluate(facts, rules.State{})

	msg := Compose(db, health.Message{Kind: rules.Alarm, News: reasons}, reasons, "")
	msg.Text = "outlog has stopped delivering. " + msg.Text
	if err := n.send(ctx, msg); err != nil && !errors.Is(err, ErrSkipped) {
		n.Logger.Warn("notification not sent",
			"to", n.recipient.Name, "summary", msg.Summary, "error", retry.FirstLine(err.Error()))
	}
}

// sendFailure describes a failed attempt to send a notification.
type sendFailure struct {
	at        time.Time
	err       error
	willRetry bool
}

// reasons reports a failed notification in the node's health. f is nil if none has failed.
//
// While the notification is being retried, the node counts as degraded. If its problem ends first,
// the retries stop. The failure is then still shown as a note, because the next alarm would
// probably fail too. A successful test ends it.
func (f *sendFailure) reasons(recipient string) []node.Reason {
	if f == nil || time.Since(f.at) > failureLifetime {
		return nil
	}

	kind := health.NotifyGaveUp // This is only a note.
	if f.willRetry {
		kind = health.NotifyRetrying // This makes the node degraded.
	}

	advice := "fix the webhook, command or function that receives notifications, and confirm that with `outlog send-test notify`"
	if errors.Is(f.err, ErrWhen) {
		advice = "correct notify_when and restart"
	} else if errors.Is(f.err, ErrBody) {
		advice = "correct notify_body and restart"
	}

	detail := fmt.Sprintf("the last notification to %s failed: %s",
		human.Printable(recipient), human.Printable(retry.FirstLine(f.err.Error())))
	return []node.Reason{kind.Reason(health.NotifyStage, detail, advice+"; alarms do not reach you until then")}
}
