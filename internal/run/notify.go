package run

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/admin"
	"outlog/internal/deliver"
	"outlog/internal/health"
	"outlog/internal/retry"
	"outlog/node"
	"outlog/store"
)

// A notifier sends a message when the health of a node changes, and when it is well again:
// it posts to a webhook or runs a command.
//
// Invariants, each with its guard:
//
//  1. There is one message for each change, with the sentence that the status page
//     begins with (TestNotify).
//  2. Trouble that comes and goes causes no flood: the time between messages doubles up to
//     an hour, and then the latest state is sent (TestPace).
//  3. A restart repeats nothing and forgets nothing: the last message is in the history
//     of the log (TestNotify).

const (
	lookEvery  = 5 * time.Second
	sendWithin = 30 * time.Second
)

// Recipient is the receiver of messages: a webhook or a command.
type Recipient struct {
	name string // without what may be a secret
	send func(ctx context.Context, e deliver.Event, text string) error
}

// parseRecipient reads a target: an http or https URL, or a command with its arguments, separated by
// spaces, which runs without a shell. The webhook keeps to the address rules of those for
// events.
func parseRecipient(text string, secret deliver.Secret) (*Recipient, error) {
	if u, err := url.Parse(text); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		if err := deliver.CheckWebhook(u, nil); err != nil {
			return nil, fmt.Errorf("notify %s: %w", u.Host, err)
		}
		hook := deliver.NewWebhook(deliver.WebhookOptions{URL: u, Secrets: []deliver.Secret{secret}})
		return &Recipient{u.Host, func(ctx context.Context, e deliver.Event, _ string) error { return hook.Send(ctx, e) }}, nil
	}
	words := strings.Fields(text)
	if len(words) == 0 {
		return nil, errors.New("notify: give an http or https URL, or a command")
	}
	path, err := exec.LookPath(words[0])
	if err != nil {
		return nil, fmt.Errorf("notify: neither an http or https URL nor a command: %w", err)
	}
	return &Recipient{words[0], func(ctx context.Context, e deliver.Event, text string) error {
		return deliver.Command{Path: path, Args: words[1:], Env: append(os.Environ(), "EVENT_TEXT="+text)}.Send(ctx, e)
	}}, nil
}

// message is the document sent to a target.
type message struct {
	Text    string        `json:"text"` // the summary, then a line for each reason
	Summary string        `json:"summary"`
	Well    bool          `json:"well"`
	At      time.Time     `json:"at"`
	Host    string        `json:"host"`
	Log     string        `json:"log"` // path of the database
	Health  []node.Reason `json:"health"`
}

// Notify sends each change of n's health to the recipient until ctx ends.
func Notify(ctx context.Context, n *node.Node, to *Recipient, log *slog.Logger) {
	p, stored := newPace(lastTold(ctx, n.Store()), time.Now()), true
	for retry.Pause(ctx, lookEvery) {
		list := n.Health(ctx)
		if ctx.Err() != nil {
			return
		}
		if p.due(time.Now(), admin.Summary(list)) {
			summary := p.seen
			err := tell(ctx, n, to, summary, list)
			p.tried(time.Now(), err == nil)
			if err != nil {
				log.Warn("notification not sent, trying again", "to", to.name, "summary", summary, "error", err)
				continue
			}
			log.Info("notification sent", "to", to.name, "summary", summary)
			stored = false
		}
		if !stored { // the database itself may have been the problem
			stored = remember(ctx, n.Store(), p.told) == nil
		}
	}
}

func tell(ctx context.Context, n *node.Node, to *Recipient, summary string, list []node.Reason) error {
	ctx, cancel := context.WithTimeout(ctx, sendWithin)
	defer cancel()
	m := message{Text: summary, Summary: summary, Well: summary == admin.Well, At: time.Now().UTC(), Log: n.Store().Path(), Health: list}
	m.Host, _ = os.Hostname()
	for _, r := range list {
		if r.Severity == health.Problem {
			m.Text += "\n" + r.String() + ". " + r.Advice
		}
	}
	m.Text += "\n" + m.Host + ", " + m.Log
	body, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return to.send(ctx, deliver.Event{ID: ulid.Make().String(), Type: "outlog.health", Body: body}, m.Text)
}

// notified is the kind of a message's history entry.
const notified = "notified"

// lastTold is the summary of the last message, admin.Well if there was none.
func lastTold(ctx context.Context, db *store.DB) string {
	told := admin.Well
	_, _ = store.Found(db.Reader().QueryRowContext(ctx, `SELECT error FROM outlog_attempts WHERE outcome = 'notified' ORDER BY id DESC LIMIT 1`), &told)
	return told // at worst a message comes twice
}

func remember(ctx context.Context, db *store.DB, summary string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	return db.UpdateLazy(ctx, func(tx *store.Tx) error { return health.Note(ctx, tx, tx.Now(), notified, summary) })
}
