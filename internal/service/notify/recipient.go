package notify

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/deliver"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/dispatch"
	"outlog/internal/service/settings"
)

// sendTimeout limits one attempt to send a notification.
const sendTimeout = 30 * time.Second

// noDataDir is the data directory for sending notifications and heartbeats, which need none.
const noDataDir = ""

// RecipientKey is the configuration key of the recipient. It is also the name under which the
// recipient's signing secret is stored.
const RecipientKey = "notify"

// Errors of Recipient.Send, for errors.Is.
var (
	// ErrSkipped says that a notification was left out on purpose.
	ErrSkipped = errors.New("notify_when does not accept it")
	// ErrWhen says that notify_when could not be evaluated.
	ErrWhen = errors.New("the when expression failed")
	// ErrBody says that notify_body could not be evaluated.
	ErrBody = errors.New("the body expression failed")

	// errMaybeTooLarge says that the recipient may accept a shorter document.
	errMaybeTooLarge = errors.New("the notification may be too large")
)

// sizeRefusal is a recipient's error that matches errMaybeTooLarge.
type sizeRefusal struct{ error }

func (sizeRefusal) Is(target error) bool { return target == errMaybeTooLarge }

// Document is a notification as it is sent.
type Document struct {
	JSON []byte
	Text string // A command receives it in the variable EVENT_TEXT.
	// BypassWhen sends the document regardless of `notify_when`.
	BypassWhen bool
}

// Recipient is the receiver of notifications: a webhook or a command.
type Recipient struct {
	Name  string // The host or the program, without anything that may be a secret.
	Signs bool   // Requests are signed, which is true for a webhook.
	// Send makes one attempt. Only the first line of its error may be logged, because the remaining
	// lines quote the recipient's response.
	Send func(ctx context.Context, d Document) error
}

// NewRecipient returns the recipient of the setting notify, or nil if that is not set. A webhook's
// requests are signed with secret.
func NewRecipient(config *settings.Config, secret webhook.Secret) *Recipient {
	spec := deliver.Spec{
		Name:         RecipientKey,
		When:         config.NotifyWhen,
		Body:         config.NotifyBody,
		Timeout:      sendTimeout,
		KnownSecrets: config.Secrets(),
	}

	switch to := config.Notify.(type) {
	case *webhook.Webhook:
		signed := *to
		signed.Secrets = []string{secret.Reveal()}
		spec.KnownSecrets = append(spec.KnownSecrets, to.URL)
		send := func(ctx context.Context, d Document) error {
			return sendOnce(ctx, spec, &signed, d)
		}
		return &Recipient{Name: config.Redact(to.Describe(RecipientKey).Host), Signs: true, Send: send}
	case *command.Command:
		send := func(ctx context.Context, d Document) error {
			withText := *to
			withText.Env = []string{"EVENT_TEXT=" + d.Text}
			return sendOnce(ctx, spec, &withText, d)
		}
		return &Recipient{Name: config.Redact(to.Args[0]), Send: send}
	}
	return nil
}

// sendOnce makes one attempt to deliver a notification.
func sendOnce(ctx context.Context, spec deliver.Spec, to kind.Target, doc Document) error {
	spec.To = to
	event := kind.Event{
		ID:         ulid.Make().String(),
		Type:       "outlog.health",
		Body:       doc.JSON,
		BypassWhen: doc.BypassWhen,
	}

	result, err := deliver.SendOnce(ctx, spec, noDataDir, event)
	if err != nil {
		return err
	}

	switch {
	case result.Verdict == dispatch.Skipped:
		return ErrSkipped
	case result.Expression == "when":
		return fmt.Errorf("%w\n%s", ErrWhen, result.Response)
	case result.Expression == "body":
		return fmt.Errorf("%w\n%s", ErrBody, result.Response)
	case mayBeTooLarge(result.Result):
		return sizeRefusal{result.Err()}
	}
	return result.Err()
}

// mayBeTooLarge reports whether a recipient may have refused a notification because of its size.
// Few recipients say so with 413: ntfy and Discord answer 400, and a command has only an exit
// status. So any refusal counts, except for failed authentication.
func mayBeTooLarge(r dispatch.Result) bool {
	// Code is the HTTP status or the exit status, and 0 if there was none.
	refused := r.Code != 0 && (r.Verdict == dispatch.Failed || r.Verdict == dispatch.Dead)
	return r.Code == http.StatusRequestEntityTooLarge || (refused && !r.Unauthorized)
}
