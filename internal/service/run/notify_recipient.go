package run

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/deliver"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/dispatch"
	"outlog/node"
)

// sendWithin bounds one attempt to send a notification.
const sendWithin = 30 * time.Second

// Recipient is the receiver of notifications: a webhook or a command.
type Recipient struct {
	Signs bool   // it is a webhook
	name  string // host or program, without anything that may be a secret
	send  func(ctx context.Context, e kind.Event, text string) error
}

// parseRecipient reads an http or https URL, or a command with arguments that are separated by
// spaces. The command runs without a shell, and the webhook follows the same address rules as
// a target. Errors never quote text, because a mistyped URL still contains its secret.
// spec has the other settings.
func parseRecipient(text string, secret webhook.Secret, spec deliver.Spec) (*Recipient, error) {
	if u, err := url.Parse(text); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		if err := (&webhook.Webhook{URL: text}).Check(); err != nil {
			return nil, fmt.Errorf("notify %s: %w", u.Host, withoutAllow(err))
		}
		hook := &webhook.Webhook{URL: text, Secrets: []string{secret.Reveal()}}
		return &Recipient{true, u.Host, func(ctx context.Context, e kind.Event, _ string) error {
			return withoutAllow(sendOnce(ctx, spec, hook, e))
		}}, nil
	}
	words := strings.Fields(text)
	switch {
	case len(words) == 0:
		return nil, errors.New("notify: give an http or https URL, or a command")
	case strings.Contains(words[0], ":/") && strings.Index(words[0], ":") > 1: // not a Windows drive
		return nil, errors.New("notify: not a valid http or https URL; check it for typing errors")
	}
	path, err := exec.LookPath(words[0])
	if err != nil {
		for errors.Unwrap(err) != nil { // the outer errors quote the text
			err = errors.Unwrap(err)
		}
		return nil, fmt.Errorf("notify: neither a URL nor a program (%w); begin a URL with https://, or give the full path of the program", err)
	}
	return &Recipient{false, words[0], func(ctx context.Context, e kind.Event, text string) error {
		return sendOnce(ctx, spec, &command.Command{Args: append([]string{path}, words[1:]...), Env: []string{"EVENT_TEXT=" + text}}, e)
	}}, nil
}

// allowAdvice matches the end of a webhook's error that recommends a target's key allow.
var allowAdvice = regexp.MustCompile(`(;|, or,) if [^;]* the target's allow .*`)

// withoutAllow replaces advice that works only for targets, because notify has no key allow.
func withoutAllow(err error) error {
	if err == nil || !allowAdvice.MatchString(err.Error()) {
		return err
	}
	return errors.New(allowAdvice.ReplaceAllString(err.Error(), "; for a receiver on a private network, use its IP address, or a command such as curl"))
}

// errSkipped says that a notification was left out on purpose.
var errSkipped = errors.New("notify_when does not accept it")

// sendOnce makes one attempt to deliver a notification.
func sendOnce(ctx context.Context, spec deliver.Spec, to kind.Target, e kind.Event) error {
	spec.Name, spec.To = NotifyTarget, to
	r, err := deliver.SendOnce(ctx, spec, "", e)
	if err != nil {
		return err
	}
	if r.Verdict == dispatch.Skipped {
		return errSkipped
	}
	return r.Err()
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
func (to *Recipient) post(ctx context.Context, m message) error {
	ctx, cancel := context.WithTimeout(ctx, sendWithin)
	defer cancel()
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
	return to.send(ctx, kind.Event{ID: ulid.Make().String(), Type: "outlog.health", Body: body, Unconditional: m.Test}, m.Text)
}

// Test sends a notification that is marked as a test, and returns the recipient's error.
func (to *Recipient) Test(ctx context.Context) error {
	const text = "This is a test notification from outlog."
	return to.post(ctx, message{Text: text, Summary: text, Well: true, Test: true})
}
