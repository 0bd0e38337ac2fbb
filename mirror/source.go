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
	// Fetch blocks until there are new messages, and returns up to max of them in stream
	// order.
	//
	// The first call, and the first one after an error or Restart, starts after place if
	// the stream has that message, and otherwise at the oldest message. That call returns
	// no messages, to show that the stream is available.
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
