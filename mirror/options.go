package mirror

import (
	"fmt"
	"log/slog"
	"regexp"
)

// Options say which log is mirrored, and where the mirror begins. Log is required.
type Options struct {
	// Log is the id of the original log, which has 16 hexadecimal digits. Run `outlog
	// status` on the original to see it.
	Log string
	// Now makes a new mirror start after the message that is the stream's last at their
	// first contact. The mirror still gets the reminders that become due later. By default,
	// it starts with the log's first event.
	Now bool
	// AcceptGap lets the mirror continue although some events are missing from the
	// stream. Set it to GapError.Before from the error that Run returned. The mirror then
	// skips that one gap, even if it has grown since, and records it. Any other gap still
	// ends Run. If zero, no gap is accepted.
	AcceptGap int64
	// Logger receives the mirror's messages. If nil, they are discarded.
	Logger *slog.Logger
}

var logIDPattern = regexp.MustCompile(`^[0-9a-f]{16}$`)

// Check returns the error with which New would refuse the options, or nil if they are
// valid.
func (o Options) Check() error {
	if !logIDPattern.MatchString(o.Log) {
		return fmt.Errorf("%w: Log = %q, must be the id of a log, 16 hexadecimal digits", ErrInvalidOption, o.Log)
	}
	if o.AcceptGap < 0 {
		return fmt.Errorf("%w: AcceptGap = %d, must be a position, or 0", ErrInvalidOption, o.AcceptGap)
	}
	return nil
}
