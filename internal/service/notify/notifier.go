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
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/health/rules"
	"outlog/internal/service"
	"outlog/node"
)

const (
	// A failed message is retried after minRetryDelay, doubling up to maxRetryDelay.
	firstRetry = 10 * time.Second
	lastRetry  = 10 * time.Minute
	// failureLifetime is how long the node's health shows a failed attempt to send a notification.
	failureShown = 24 * time.Hour
	// lastAlarmWithin bounds how long an alarm delays the exit of the process.
	lastAlarmWithin = 10 * time.Second
)

// Options is what Run needs besides its node and its recipient.
type Options struct {
	Host     string // The console's host name for links. It may be empty.
	Restored bool   // Send an all-clear once the node is healthy, even without a recorded alarm.
	Logger   *slog.Logger
}

// notifier is the state of Run.
type notifier struct {
	Options
	node     *node.Node
	to       *Recipient
	audience health.NotificationState

	failure atomic.Pointer[failure] // A successful attempt resets it to nil.
	retryAt time.Time
	retryIn time.Duration
}

// Run sends a node's messages to the recipient until ctx ends.
func Run(ctx context.Context, n *node.Node, to *Recipient, o Options) {
	s := &notifier{
		Options:  o,
		node:     n,
		to:       to,
		audience: health.NotificationStateOf(n.Watch()),
	}
	defer s.sendLastAlarm(ctx)
	n.AddReasons(func(context.Context) []node.Reason { return s.failure.Load().reasons(to.Name) })

	for {
		c, ok := n.Watch().Next(ctx)
		if !ok {
			return
		}
		if s.Restored {
			s.audience.RequestAllClear()
			s.Restored = false
		}
		s.follow(ctx, c)
	}
}

// handleCheck sends the message that is due after a health check, if any. Messages always describe
// the current state, so an unsent alarm is dropped when its problem ends.
func (s *notifier) follow(ctx context.Context, c health.Check) {
	// The notifier does not report its own failures to the recipient.
	c.Reasons = slices.DeleteFunc(slices.Clone(c.Reasons), func(r node.Reason) bool {
		return r.Component == health.NotifyStage
	})

	due := s.audience.DueMessage(c)
	if due.Kind == "" {
		// Nothing is due, so a message that failed earlier is obsolete.
		if last := s.failure.Load(); last != nil {
			s.failure.Store(&failure{at: last.at, err: last.err, pending: false})
		}
		return
	}
	if c.At.Before(s.retryAt) {
		return
	}

	db := s.node.Store()
	m := compose(ctx, db, due, c.Reasons, s.Host)
	switch err := s.send(ctx, m); {
	case err == nil:
		s.failure.Store(nil)
		s.retryIn = 0
		s.audience.MarkSent(due, db.Now(), m.Summary)
		_ = health.Save(ctx, db, s.node.Watch()) // After an error, the next health check saves it.
	case errors.Is(err, ErrSkipped):
		s.audience.MarkSkipped(due)
	case ctx.Err() == nil:
		s.Logger.Warn("notification not sent, trying again", "to", s.to.Name, "summary", m.Summary, "error", retry.FirstLine(err.Error()))
		s.failure.Store(&failure{at: time.Now(), err: err, pending: true})
		s.retryIn = min(max(2*s.retryIn, firstRetry), lastRetry)
		s.retryAt = c.At.Add(s.retryIn)
	}
}

// send makes one attempt. It logs a message that was sent or skipped, and leaves failures to the
// caller.
func (s *notifier) send(ctx context.Context, m message) error {
	shortenedTo, err := s.to.post(ctx, m)

	about := []any{"to", s.to.Name, "kind", m.Kind, "summary", m.Summary}
	if shortenedTo > 0 {
		about = append(about, "shortened_to_bytes", shortenedTo)
	}

	switch {
	case err == nil:
		s.Logger.Info("notification sent", about...)
	case errors.Is(err, ErrSkipped):
		s.Logger.Info("notification skipped", append(about, "reason", err)...)
	}
	return err
}

// sendLastAlarm sends an alarm if ctx has ended because the log is lost. In that case the service
// stops before a regular incident can open. The message has no link, because the console stops too.
func (s *notifier) sendLastAlarm(ctx context.Context) {
	cause := context.Cause(ctx)
	if !service.LogIsLost(cause) {
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastAlarmWithin)
	defer cancel()

	db := s.node.Store()
	since, trouble := db.Trouble()
	facts := health.Facts{
		Now:      time.Now(),
		Database: health.Database{FailingSince: since, WriteError: cmp.Or(trouble, cause)},
	}
	reasons := health.Evaluate(facts, rules.State{})

	m := compose(ctx, db, health.Message{Kind: rules.Alarm, News: reasons}, reasons, "")
	m.Text = "outlog has stopped delivering. " + m.Text
	if err := s.send(ctx, m); err != nil && !errors.Is(err, ErrSkipped) {
		s.Logger.Warn("notification not sent", "to", s.to.Name, "summary", m.Summary, "error", retry.FirstLine(err.Error()))
	}
}

// sendFailure describes a failed attempt to send a notification.
type failure struct {
	at      time.Time
	err     error
	pending bool
}

// reasons returns the health reason for the failure. f may be nil. While the message is being
// retried, the reason needs attention. Once the message is obsolete, the reason remains as a note,
// because the next alarm would probably fail too.
func (f *failure) reasons(recipient string) []node.Reason {
	if f == nil || time.Since(f.at) > failureShown {
		return nil
	}

	kind := health.NotifyFailed
	if f.pending {
		kind = health.NotifyFails
	}

	advice := "fix the webhook or command that receives notifications"
	if errors.Is(f.err, ErrWhen) {
		advice = "correct notify_when and restart"
	} else if errors.Is(f.err, ErrBody) {
		advice = "correct notify_body and restart"
	}

	detail := fmt.Sprintf("the last notification to %s failed: %s", human.Printable(recipient), human.Printable(retry.FirstLine(f.err.Error())))
	return []node.Reason{kind.Reason(health.NotifyStage, detail, advice+"; alarms do not reach you until then")}
}
