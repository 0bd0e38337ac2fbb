package relay

import (
	"context"
	"errors"
	"fmt"

	"outlog/outbox"
)

// Message is one log row on its way to, or read back from, the stream.
type Message struct {
	// LogID is the id of the log that the row belongs to. A message read back
	// with an empty LogID was not written by an outlog relay: it is foreign.
	LogID string
	// Prev is the position of the outlog message before this one on the stream,
	// 0 for the first.
	Prev int64
	// Record is the log row. Messages read back by Get may lack Payload.
	Record outbox.Record
}

// Tail is where a stream ends.
type Tail struct {
	Exists   bool   // false: there is no such stream, the rest is zero
	FirstSeq uint64 // first sequence still held; LastSeq+1 when empty
	LastSeq  uint64 // last sequence ever given out; survives expiry
	// Msgs is how many messages it holds. Nothing but its limits removes any,
	// and those the oldest: fewer than the span of sequences is damage.
	Msgs uint64
	// Mark is the last mark that Claim wrote, "" if there is none.
	Mark string
	// Unfit names a setting by which the stream loses messages, "" if there is none.
	Unfit string
	// Risk names a setting that an operator may have chosen, and by which the stream can lose
	// messages; "" if there is none. The relay reports it and keeps the stream.
	Risk string
	// Kept says that the receiver has every event up to the relay's stored cursor, and keeps
	// them through Recreate. A rebuild then continues at that cursor.
	Kept bool
}

// missing is how many messages are not there between the first and the last.
func (t Tail) missing() uint64 {
	span := t.LastSeq + 1 - t.FirstSeq
	return span - min(span, t.Msgs)
}

// Publisher is the stream as the relay sees it. Its methods are called from
// one goroutine at a time.
//
// Every error wraps ErrOutage (the broker did not answer: nothing is known),
// ErrConflict (the stream does not end where the relay thought), ErrNoMessage,
// or is a *RefusedError (this very message is not accepted).
type Publisher interface {
	// Tail returns where the stream ends.
	Tail(ctx context.Context) (Tail, error)
	// Get returns the message at seq, or ErrNoMessage if the stream does not
	// hold it (expired, purged, a hole).
	Get(ctx context.Context, seq uint64) (Message, error)
	// Append stores msgs[i] as sequence base+1+i, all in order: if one is not stored, no later
	// one is. It waits until all are acknowledged or one cannot be, and returns how many
	// leading messages certainly are, and the failure. The remaining messages may or may not
	// be stored.
	Append(ctx context.Context, base uint64, msgs []Message) (stored int, err error)
	// Recreate deletes the stream with all it holds and makes an empty one
	// whose next sequence is firstSeq.
	Recreate(ctx context.Context, firstSeq uint64) error
}

// Claimer is a Publisher whose stream outlives the database: another database can
// take it for its own, such as a copy of this one. The relay claims the stream before
// it publishes.
type Claimer interface {
	Publisher
	// Claim gives the stream the settings that it should have, and writes mark on it,
	// unless only this process can reach the stream. ErrNoMark: all but the mark is done.
	Claim(ctx context.Context, mark string) error
}

var (
	// ErrNoMark is returned by Claim when the server does not let the stream be
	// marked; the caller goes on, and a copy of the database is not recognised.
	ErrNoMark = errors.New("the stream cannot be marked")
	// ErrOutage is returned when the broker cannot be reached or does not
	// answer; the caller should back off and reconcile. No event's attempt is counted.
	ErrOutage = errors.New("broker unavailable")
	// ErrConflict is returned when the stream's last sequence is not the
	// expected one; the caller should reconcile.
	ErrConflict = errors.New("stream ends elsewhere")
	// ErrNoMessage is returned by Get when the stream does not hold the
	// sequence; the caller decides by the tail whether that is expiry or a hole.
	ErrNoMessage = errors.New("no message at this sequence")
	// ErrFenced is returned when another owner has taken the database; the
	// caller must stop.
	ErrFenced = errors.New("another owner has taken over")
)

// RefusedError says that the broker refuses one particular message.
type RefusedError struct {
	Position int64  // of the refused row
	Code     int    // the broker's error code, 0 if refused before sending
	Reason   string // the broker's words
}

func (e *RefusedError) Error() string {
	return fmt.Sprintf("message at position %d %s", e.Position, e.words())
}

// words are the same for all events that are refused alike.
func (e *RefusedError) words() string {
	if e.Code == 0 {
		return "refused: " + e.Reason
	}
	return fmt.Sprintf("refused (code %d): %s", e.Code, e.Reason)
}

// ForeignStreamError says that a stream needs a rebuild that the relay may not do; Plan
// describes it.
type ForeignStreamError struct{ Plan Plan }

func (e *ForeignStreamError) Error() string {
	if e.Plan.Action == leave {
		return fmt.Sprintf("the external stream %s is left as it is: %s. %s", e.Plan.Stream, e.Plan.Reason, decide)
	}
	return fmt.Sprintf("the external stream %s does not agree with the log: %s; its %d messages are not deleted: "+
		"`outlog reconcile --dry-run` shows the plan", e.Plan.Stream, e.Plan.Reason, e.Plan.Messages)
}
