package intake

import (
	"errors"
	"fmt"
)

var (
	// ErrAbsent is wrapped by the error of a source that does not exist yet. The intake
	// waits for the source.
	ErrAbsent = errors.New("not there yet")
	// ErrBusy is wrapped by the error of a source that cannot be read safely right now. The
	// intake tries again soon, and reports the error once it has lasted a few seconds.
	ErrBusy = errors.New("cannot be read right now")
	// ErrLocksNotShared is wrapped by the error of a removal if outlog certainly cannot see the
	// application's locks. Waiting does not help, so the error is reported at once.
	ErrLocksNotShared = errors.New("a program has the file open without a lock that outlog can see")
	// ErrFrom is returned by Check and Begin for a source with many rows of which the log
	// knows none; the caller should say with Options.From where to begin. See *FromError.
	ErrFrom = errors.New("where to begin is not specified")
	// ErrInvalidOption is returned by New for an option out of its range.
	ErrInvalidOption = errors.New("invalid option")
	// ErrNotHeld is returned by Redrive and Discard for an id that no invalid row has.
	ErrNotHeld = errors.New("no such invalid row")
	// ErrNoTenant is returned by AcceptTenants and RemoveTenants for a name that no tenant has.
	ErrNoTenant = errors.New("no such tenant")
)

// FromError says which source has rows that may have been delivered before.
type FromError struct {
	Source string
	Rows   int // The source has at least this many rows.
}

func (e *FromError) Error() string {
	return fmt.Sprintf("%s already has %d or more rows that this data directory does not know. "+
		"Start with --from beginning to deliver them all, which is right if the data directory was lost, "+
		"or with --from now to skip them, which is right if another program has sent them, "+
		"or if this is a copy whose events were delivered",
		e.Source, e.Rows)
}

func (e *FromError) Unwrap() error { return ErrFrom }
