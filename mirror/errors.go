package mirror

import (
	"errors"
	"fmt"
)

var (
	// ErrInvalidOption is returned by New for an option out of its range.
	ErrInvalidOption = errors.New("invalid option")
	// ErrGap is returned by Run when the stream lacks the events that the mirror needs
	// next. Either they have expired, or the mirror is new and the stream no longer starts
	// with the log's first event. Waiting does not help. An operator can look the events
	// up in the original log, and continue without them by setting Options.AcceptGap. See
	// GapError.
	ErrGap = errors.New("events are missing on the stream")
	// ErrDiverged is returned by Run when the stream's events contradict the mirror's.
	// Either the original log was restored from an older backup and has had other events
	// since, or it is a different log. The mirror cannot undo what it has applied, so the
	// caller should start a new mirror. See DivergedError.
	ErrDiverged = errors.New("the stream's events differ from the mirror's")
)

// GapError says between which two messages of the stream events are missing. Only its
// sequences are exact. Its positions may be misleading, because an event that was
// published late can have any position.
type GapError struct {
	// After is the highest position in the mirror.
	After int64
	// Before is the position of the first message after the gap.
	Before int64
	// Prev is the position of the missing event that preceded that message on the stream.
	Prev int64
	// AfterSeq is the last sequence that the mirror has seen.
	AfterSeq uint64
	// Seq is the sequence of the first message after the gap.
	Seq uint64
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
