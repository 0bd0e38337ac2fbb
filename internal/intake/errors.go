package intake

import (
	"errors"
	"fmt"
)

var (
	// ErrAbsent is wrapped by the error of a source that does not exist yet. The intake
	// waits for the source.
	ErrAbsent = errors.New("not there yet")
	// ErrFrom is returned by Check for a source with many rows of which the log
	// knows none; the caller should say with Options.From where to begin. See
	// *FromError.
	ErrFrom = errors.New("where to begin is not said")
	// ErrInvalidOption is returned by New for an option out of its range.
	ErrInvalidOption = errors.New("invalid option")
	// ErrNotHeld is returned by Redrive and Discard for an event that the intake does
	// not hold as dead.
	ErrNotHeld = errors.New("no such dead row at the intake")
	// ErrNoReason is returned by Discard without a reason, or with one that is too long.
	ErrNoReason = errors.New("a discard needs a reason of at most 1000 bytes")
)

// FromError says which source has rows that may have been delivered before.
type FromError struct {
	Source string
	Rows   int // at least that many
}

func (e *FromError) Error() string {
	return fmt.Sprintf("%s already has %d or more rows, and this log knows none of them: they may have been delivered before, for example if this is a copy. "+
		"Say --from beginning to deliver them all, or --from now to deliver only new ones", e.Source, e.Rows)
}

func (e *FromError) Unwrap() error { return ErrFrom }
