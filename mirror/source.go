package mirror

import (
	"context"

	"outlog/outbox"
)

// Message is one message of the stream.
type Message struct {
	// LogID is the id of the log that the message claims to come from, or "" if no relay
	// wrote the message.
	LogID string
	// Seq is its sequence on the stream.
	Seq uint64
	// Prev is the position of the message before it on the stream, 0 for the first.
	Prev int64
	// Record is the event, with its payload.
	Record outbox.Record
}

func (m *Message) place() outbox.Place { return outbox.Place{EventID: m.Record.EventID, Seq: m.Seq} }

// Source reads a stream. Its methods are called from one goroutine at a time.
type Source interface {
	// Fetch returns up to max messages in stream order, and waits if there are none yet.
	//
	// The first call only connects, and returns no messages. So does the first call after
	// an error or Restart. Reading then continues after place, or at the oldest message if
	// the stream no longer has that one.
	//
	// Fetch returns ctx's error when ctx ends. Any other error means that the broker is
	// down or the stream is missing, and the caller backs off and calls again.
	Fetch(ctx context.Context, place outbox.Place, max int) ([]Message, error)
	// Restart makes the next Fetch start again from the place that it is given.
	Restart()
	// Last returns the last message of the stream. If the stream is empty, the result has
	// only Seq, which is the last sequence that was assigned.
	Last(ctx context.Context) (Message, error)
}
