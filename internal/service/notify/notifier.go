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
	// A failed message is retried after firstRetry, doubling up to lastRetry.
	firstRetry = 10 * time.Second
	lastRetry  = 10 * time.Minute
	// failureShown is how long a failed notification remains a note after it became obsolete.
	failureShown = 24 * time.Hour
	// lastAlarmWithin bounds how long an alarm delays the exit of the process.
	lastAlarmWithin = 10 * time.Second
)

// Options is what Run needs besides its node and its recipient.
type Options struct {
	Host     string // the console's public name, or ""
	Restored bool   // the log is a backup that this start has opened first
	Logger   *slog.Logger
}

// notifier is the state of Run.
type notifier struct {
	Options
	node     *node.Node
	to       *Recipient
	audience health.NotificationState

	failure atomic.Pointer[failure] // of the latest attempt
	retryAt time.Time
	retryIn time.Duration
}

// Run sends a node's messages to the recipient until ctx ends.
func Run(ctx context.Context, n *node.Node, to *Recipient, o Options) {
	s := &notifier{Options: o, node: n, to: to, audience: health.NotificationStateOf(n.Watch())}
	defer s.sendLastAlarm(ctx)
	n.AddReasons(func(context.Context) []node.Reason { return s.failure.Load().reasons(to.Name) })
	for c, ok := n.Watch().Next(ctx); ok; c, ok = n.Watch().Next(ctx) {
		if s.Restored {
			s.audience.RequestAllClear()
			s.Restored = false
		}
		s.follow(ctx, c)
	}
}

// follow sends the message that is due after a check. A message describes the present, so an alarm that
// is still unsent when its trouble ends is dropped.
func (s *notifier) follow(ctx context.Context, c health.Check) {
	c.Reasons = slices.DeleteFunc(slices.Clone(c.Reasons), func(r node.Reason) bool { return r.Component == health.NotifyStage })
	due := s.audience.DueMessage(c)
	if f := s.failure.Load(); f != nil && due.Kind == "" {
		s.failure.Store(&failure{at: f.at, err: f.err})
	}
	if due.Kind == "" || c.At.Before(s.retryAt) {
		return
	}
	db := s.node.Store()
	m := compose(ctx, db, due, c.Reasons, s.Host)
	switch err := s.send(ctx, m); {
	case err == nil:
		s.failure.Store(nil)
		s.retryIn = 0
		s.audience.MarkSent(due, db.Now(), m.Summary)
		_ = health.Save(ctx, db, s.node.Watch()) // each check tries again
	case errors.Is(err, ErrSkipped):
		s.audience.MarkSkipped(due)
	case ctx.Err() == nil:
		s.Logger.Warn("notification not sent, trying again", "to", s.to.Name, "summary", m.Summary, "error", retry.FirstLine(err.Error()))
		s.failure.Store(&failure{at: time.Now(), err: err, pending: true})
		s.retryIn = min(max(2*s.retryIn, firstRetry), lastRetry)
		s.retryAt = c.At.Add(s.retryIn)
	}
}

// send makes one attempt, and logs it unless it fails.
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

// sendLastAlarm sends an alarm if ctx has ended because the log is lost. The service then ends before
// an incident can open. The message has no link, because the console ends too.
func (s *notifier) sendLastAlarm(ctx context.Context) {
	cause := context.Cause(ctx)
	if !service.LogIsLost(cause) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastAlarmWithin)
	defer cancel()
	db := s.node.Store()
	since, trouble := db.Trouble()
	reasons := health.Evaluate(health.Facts{Now: time.Now(), Database: health.Database{FailingSince: since, WriteError: cmp.Or(trouble, cause)}}, rules.State{})
	m := compose(ctx, db, health.Message{Kind: rules.Alarm, News: reasons}, reasons, "")
	m.Text = "outlog has stopped delivering. " + m.Text
	if err := s.send(ctx, m); err != nil && !errors.Is(err, ErrSkipped) {
		s.Logger.Warn("notification not sent", "to", s.to.Name, "summary", m.Summary, "error", retry.FirstLine(err.Error()))
	}
}

// failure is an attempt to send a notification that has failed.
type failure struct {
	at      time.Time
	err     error
	pending bool // the message will be sent again
}

// reasons reports the failure. It needs attention while the message is pending, and remains a note once
// the message is obsolete, because the next alarm would probably be lost too.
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
