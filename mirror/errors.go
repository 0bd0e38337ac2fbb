package mirror

import (
	"errors"
	"fmt"
)

var (
	// ErrInvalidOption is returned by New for an option out of its range.
	ErrInvalidOption = errors.New("invalid option")
	// ErrGap is returned by Run when the stream lacks the next events: they have expired,
	// or the mirror is new and the stream does not begin with the log. Waiting does not
	// help: the caller should find out what they were (the mirrored log has them) and go
	// on without them, see Options.AcceptGap. See *GapError.
	ErrGap = errors.New("events are missing on the stream")
	// ErrDiverged is returned by Run when the stream contradicts the mirror: the mirrored
	// log was restored from an older backup and has other events since, or it is another
	// log. The stream cannot correct what the mirror has applied: the caller should begin
	// a new mirror. See *DivergedError.
	ErrDiverged = errors.New("the stream's events differ from the mirror's")
)

// GapError says between which messages of the stream events are missing. Only sequences
// are exact: a late event lies anywhere in the log, and may hide that others are missing.
type GapError struct {
	After    int64  // the mirror's last position
	Before   int64  // the position of the message that does not follow
	Prev     int64  // the position before that one on the stream
	AfterSeq uint64 // the last sequence that the mirror has seen
	Seq      uint64 // the sequence of the message that does not follow
}

func (e *GapError) Error() string {
	return fmt.Sprintf("%v: all between sequences %d and %d; the mirror holds the log through position %d, and next is the event at position %d, which follows the one at %d; "+
		"to go on without what is missing, set AcceptGap to %d", ErrGap, e.AfterSeq, e.Seq, e.After, e.Before, e.Prev, e.Before)
}

func (e *GapError) Unwrap() error { return ErrGap }

// DivergedError says which message contradicts the mirror.
type DivergedError struct {
	Position int64
	EventID  string
	Seq      uint64
	Reason   string
}

func (e *DivergedError) Error() string {
	return fmt.Sprintf("%v: sequence %d is event %s at position %d, but %s; begin a new mirror in an empty database",
		ErrDiverged, e.Seq, e.EventID, e.Position, e.Reason)
}

func (e *DivergedError) Unwrap() error { return ErrDiverged }
