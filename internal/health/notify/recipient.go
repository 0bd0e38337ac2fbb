package notify

import (
	"context"
	"errors"
	"time"
)

// SendTimeout limits one attempt to send a notification.
const SendTimeout = 30 * time.Second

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

// MaybeTooLarge marks an error of Recipient.Send after which a shorter document is worth trying.
func MaybeTooLarge(err error) error { return sizeRefusal{err} }

// Document is a notification as it is sent.
type Document struct {
	Message Message
	JSON    []byte // The encoding of Message.
	// BypassWhen sends the document regardless of `notify_when`.
	BypassWhen bool
}

// Recipient is the receiver of notifications: a webhook, a command, or a function of a Go program.
type Recipient struct {
	Name  string // The host or the program, without anything that may be a secret.
	Signs bool   // Requests are signed, which is true for a webhook.
	// Send makes one attempt. Only the first line of its error may be logged, because the remaining
	// lines quote the recipient's response.
	Send func(ctx context.Context, d Document) error
}
