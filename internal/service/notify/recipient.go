package notify

import (
	"context"
	"errors"
	"fmt"
	"net/url"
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
)

// sendWithin bounds one attempt to send a notification.
const sendWithin = 30 * time.Second

// RecipientKey is the setting of the recipient, and the name under which its signing secret is kept.
const RecipientKey = "notify"

// Errors of Recipient.Send, for errors.Is.
var (
	// ErrSkipped says that a notification was left out on purpose.
	ErrSkipped = errors.New("notify_when does not accept it")
	// ErrWhen says that notify_when could not be evaluated.
	ErrWhen = errors.New("the when expression failed")
	// ErrBody says that notify_body could not be evaluated.
	ErrBody = errors.New("the body expression failed")
)

// Document is a notification as it is sent.
type Document struct {
	JSON []byte
	Text string // a command gets it as EVENT_TEXT
	Test bool   // it is sent whatever notify_when says
}

// Recipient is the receiver of notifications: a webhook or a command.
type Recipient struct {
	Name  string // host or program, without anything that may be a secret
	Signs bool   // it is a webhook
	// Send makes one attempt. Only the first line of its error may be logged, because the others
	// quote the receiver.
	Send func(ctx context.Context, d Document) error
}

// ParseRecipient reads an http or https URL, or a command with arguments that are separated by
// spaces. The command runs without a shell, and the webhook follows the same address rules as
// a target. Errors never quote text, because a mistyped URL still contains its secret.
// spec has the other settings.
func ParseRecipient(text string, secret webhook.Secret, spec deliver.Spec) (*Recipient, error) {
	if u, err := url.Parse(text); err == nil && (u.Scheme == "http" || u.Scheme == "https") {
		if err := (&webhook.Webhook{URL: text}).Check(); err != nil {
			return nil, fmt.Errorf("notify %s: %w", u.Host, withoutAllow(err))
		}
		hook := &webhook.Webhook{URL: text, Secrets: []string{secret.Reveal()}}
		return &Recipient{Name: u.Host, Signs: true, Send: func(ctx context.Context, d Document) error {
			return withoutAllow(sendOnce(ctx, spec, hook, d))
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
	return &Recipient{Name: words[0], Send: func(ctx context.Context, d Document) error {
		return sendOnce(ctx, spec, &command.Command{Args: append([]string{path}, words[1:]...), Env: []string{"EVENT_TEXT=" + d.Text}}, d)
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

// sendOnce makes one attempt to deliver a notification.
func sendOnce(ctx context.Context, spec deliver.Spec, to kind.Target, d Document) error {
	ctx, cancel := context.WithTimeout(ctx, sendWithin)
	defer cancel()
	spec.Name = RecipientKey
	spec.To = to
	e := kind.Event{ID: ulid.Make().String(), Type: "outlog.health", Body: d.JSON, Unconditional: d.Test}
	r, err := deliver.SendOnce(ctx, spec, "", e)
	switch {
	case err != nil:
		return err
	case r.Verdict == dispatch.Skipped:
		return ErrSkipped
	case r.Expression == "when":
		return fmt.Errorf("%w\n%s", ErrWhen, r.Answer)
	case r.Expression == "body":
		return fmt.Errorf("%w\n%s", ErrBody, r.Answer)
	}
	return r.Err()
}
