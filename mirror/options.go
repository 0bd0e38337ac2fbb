package mirror

import (
	"fmt"
	"log/slog"
	"regexp"
)

// Options say which log is mirrored, and where the mirror begins. Log is required.
type Options struct {
	// Log is the id of the log that is mirrored, 16 hexadecimal digits: `outlog
	// status` shows it where the log is.
	Log string
	// Now makes a new mirror begin after the stream's last message. Default: off, it
	// begins with the log's first event.
	Now bool
	// AcceptGap is the first position after a gap, as GapError.Before names it: the mirror
	// goes on there, and records what it left out. Any other gap still ends Run. 0: none.
	AcceptGap int64
	// Logger receives the mirror's messages. nil: none.
	Logger *slog.Logger
}

var idForm = regexp.MustCompile(`^[0-9a-f]{16}$`)

// Check reports what New would refuse.
func (o Options) Check() error {
	if !idForm.MatchString(o.Log) {
		return fmt.Errorf("%w: Log = %q, must be the id of a log, 16 hexadecimal digits", ErrInvalidOption, o.Log)
	}
	if o.AcceptGap < 0 {
		return fmt.Errorf("%w: AcceptGap = %d, must be a position, or 0", ErrInvalidOption, o.AcceptGap)
	}
	return nil
}
