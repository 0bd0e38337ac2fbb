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
	// ErrDiverged is returned by Run when the stream's events contradict the events that
	// the mirror already has. Either the original log was restored from an older backup,
	// or the stream carries a different log. A mirror cannot undo events, so the caller
	// should start a new mirror. See DivergedError.
	ErrDiverged = errors.New("the stream's events differ from the mirror's")
)

// GapError describes a range of stream messages that a mirror has missed. The missing
// messages lie between the sequences AfterSeq and Seq, unless the stream was rebuilt since.
// The log positions in the error are only a guide, because events can be published out of
// log order.
type GapError struct {
	// After is the highest position in the mirror.
	After int64
	// Before is the position of the first message after the gap.
	Before int64
	// Prev is the log position of the event before that message. It is the last missing
	// event, unless the stream was rebuilt.
	Prev int64
	// AfterSeq is the last sequence that the mirror has seen.
	AfterSeq uint64
	// Seq is the sequence of the first message after the gap.
	Seq uint64
}

func (e *GapError) Error() string {
	return fmt.Sprintf("%v: the mirror has read through sequence %d and position %d, but lacks events that were published "+
		"before sequence %d (position %d, which follows position %d); to skip the missing events, set AcceptGap to %d",
		ErrGap, e.AfterSeq, e.After, e.Seq, e.Before, e.Prev, e.Before)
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
	return fmt.Sprintf("%v: sequence %d is event %s at position %d, but %s; "+
		"keep this database, and begin a new mirror as docs/fleet/mirrors.md describes in \"After the source was restored\"; "+
		"the option Now would skip the events since the restore",
		ErrDiverged, e.Seq, e.EventID, e.Position, e.Reason)
}

func (e *DivergedError) Unwrap() error { return ErrDiverged }
