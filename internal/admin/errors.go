package admin

import (
	"errors"
	"fmt"

	"outlog/internal/engine/parked"
)

var (
	// ErrNotFound is returned for an event that has never failed; the caller
	// should look at the list of deliveries.
	ErrNotFound = errors.New("no such failed event")

	// ErrSelector is returned for an empty or ambiguous selector; the caller should give
	// exactly one of an event, a fingerprint, a consumer and all.
	ErrSelector = errors.New("select one event, one fingerprint, one consumer, or all")

	// ErrNoReason is returned for a discard without a reason, and for any reason
	// that is too long.
	ErrNoReason = fmt.Errorf("a reason of 1 to %d characters is required", parked.MaxReasonLength)

	// ErrCorrect is returned for a corrected payload that is not for exactly one consumer.
	ErrCorrect = errors.New("a corrected payload is for one event at one consumer")

	// ErrAttemptRunning is returned for a correction that came too late for the present attempt.
	ErrAttemptRunning = errors.New("an attempt is running, so the payload was not corrected; try again when it has ended")

	// ErrArrivesLate is returned for a retry that would send an event late, although its preview has not said so. The
	// caller should show a new preview.
	ErrArrivesLate = errors.New("nothing was sent, because a newer event of the same aggregate has been handled meanwhile; " +
		"confirm again to send the older one late")

	// ErrResend is returned if a consumer cannot get an event twice. The text says why, and what the
	// caller can do instead.
	ErrResend = errors.New("events cannot be sent again")

	// ErrInUse is returned for an attempt to remove a running consumer; the caller should stop the
	// program first, or remove the consumer from the program.
	ErrInUse = errors.New("consumer is in use")
)
