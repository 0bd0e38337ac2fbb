package manage

import (
	"errors"
	"fmt"

	"outlog/consumer"
	"outlog/internal/admin"
)

// ErrNotFailed is returned for an event that Failures does not list for the consumer. It may have
// succeeded or been discarded meanwhile, so the caller should read the list again.
var ErrNotFailed = errors.New("the event is neither dead nor failing")

// inLibraryTerms replaces the errors of package admin, which speak to a user of the command line.
func inLibraryTerms(err error) error {
	switch {
	case errors.Is(err, consumer.ErrUnknown):
		return consumer.ErrUnknown
	case errors.Is(err, admin.ErrNotFound):
		return ErrNotFailed
	case errors.As(err, new(*admin.CannotCancelError)):
		return fmt.Errorf("%w: %v", consumer.ErrInvalidOption, err)
	case errors.Is(err, admin.ErrNoReason):
		return fmt.Errorf("%w: %v", consumer.ErrInvalidOption, admin.ErrNoReason)
	}
	return err
}

// refusedReset is a *consumer.RefusedError that also matches its cause.
type refusedReset struct {
	refused *consumer.RefusedError
	cause   error
}

func (r refusedReset) Unwrap() []error { return []error{r.refused, r.cause} }

func (r refusedReset) Error() string {
	if errors.Is(r.cause, consumer.ErrAppends) { // Its own text recommends a flag.
		return "the consumer appends events, and its replay cannot finish if one now differs; " +
			"set ResetRequest.Force to reset it anyway"
	}
	return r.refused.Error()
}
