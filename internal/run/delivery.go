package run

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/deliver"
	"outlog/store"
)

// live is a target with what it needs to deliver.
type live struct {
	Target
	options consumer.Options
	pull    *deliver.Pull // nil except for a pull target
	close   func()
}

// sender hands one event over; see package deliver for what its error says.
type sender func(ctx context.Context, e deliver.Event) error

// NewSender returns a function that delivers to a webhook or command, and one that
// releases its resources. dir is the data directory, which has the secret of a webhook
// without one.
func NewSender(t Target, dir string) (func(ctx context.Context, e deliver.Event) error, func(), error) {
	if t.Webhook == nil {
		c := deliver.Command{Path: t.Command[0], Args: t.Command[1:], Dir: t.Dir, Env: os.Environ()}
		return c.Send, func() {}, nil
	}
	secrets := t.Secrets
	if len(secrets) == 0 {
		s, err := MadeSecret(dir, t.Name)
		if err != nil {
			return nil, nil, err
		}
		secrets = []deliver.Secret{s}
	}
	w := deliver.NewWebhook(deliver.WebhookOptions{URL: t.Webhook, Secrets: secrets, Headers: t.Headers, Allow: t.Allow, Connections: t.Concurrency})
	return w.Send, w.Close, nil
}

// prepare makes all that a target needs, without beginning anything.
func (r *Runner) prepare(t Target) (*live, error) {
	l := &live{Target: t}
	o := consumer.Options{Name: t.Name, Start: t.Start, MaxAttempts: t.Attempts, BackoffMin: backoffMin, BackoffMax: backoffMax, Concurrency: t.Concurrency,
		HandlerTimeout: t.Timeout, NewTypes: consumer.FromNow,
		Clear: func(context.Context, *store.Tx, int64) error { return nil }, // a replay sends again; what was sent stays sent
	}
	if t.Skip {
		o.OnDead = consumer.Skip
	}
	var send sender
	if t.Pull {
		l.pull = deliver.NewPull(targetFile(r.config.Dir, "leases", t.Name))
		o.Room, o.RoomMade, o.OutOfProcess, o.HandlerTimeout = l.pull.Room, l.pull.RoomMade(), true, 24*time.Hour
		send, l.close = l.pull.Send, l.pull.Close
	} else {
		var err error
		if send, l.close, err = NewSender(t, r.config.Dir); err != nil {
			return nil, err
		}
		o.OutOfProcess = true
	}
	o.Routes = []consumer.Route{consumer.DoAny(t.Types, r.handing(t.Name, send))}
	l.options = o
	if _, err := consumer.New(r.node.Store(), r.node.Log(), nil, o); err != nil {
		l.close()
		return nil, fmt.Errorf("deliver.%s: %w", t.Name, err)
	}
	return l, nil
}

// handing turns a sender into a consumer's handler.
func (r *Runner) handing(name string, send sender) func(context.Context, consumer.Event[[]byte]) error {
	return func(ctx context.Context, e consumer.Event[[]byte]) error {
		document, err := deliver.NewEvent(e)
		if err != nil {
			return consumer.Permanent(err)
		}
		err = send(ctx, document)
		if errors.Is(err, deliver.ErrGone) {
			_, pauseErr := admin.Pause(ctx, r.node.Store(), name, "answered 410 Gone")
			return consumer.Later(errors.Join(err, pauseErr), 0) // the event is the first after a resume
		}
		return err
	}
}

// begin lets a prepared target deliver.
func (r *Runner) begin(l *live) error {
	var err error
	if l.pull != nil {
		err = l.pull.Open()
	}
	if err == nil {
		err = r.node.Handle(l.options)
	}
	if err != nil {
		l.close()
		return err
	}
	r.mu.Lock()
	r.targets[l.Name] = l
	r.mu.Unlock()
	return nil
}
