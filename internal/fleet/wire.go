package fleet

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/klauspost/compress/zstd"
)

// A question is a row of parts, each with its length before it, compressed as a whole: the
// question as JSON, and for each event its description as JSON and its payload. An answer is
// JSON.

// Question is what a node asks headquarters.
type Question struct {
	Do    string  `json:"do"`              // look, begin or take
	Name  string  `json:"name"`            // of the log here, random
	LogID string  `json:"log_id"`          // of the node's log
	Host  string  `json:"host"`            // where the node runs
	Head  int64   `json:"head"`            // highest position of the node's log
	Held  int64   `json:"held,omitempty"`  // how many events the node has set aside because headquarters refused some
	Waits int64   `json:"waits,omitempty"` // for how many ms the oldest event that is neither here nor in this question has waited
	Seq   uint64  `json:"seq,omitempty"`   // begin: number of the first event to come; take: of the last one before these
	Prev  int64   `json:"prev,omitempty"`  // position of that last one
	Items []Event `json:"-"`
}

// Event is an event as the node's log has it.
type Event struct {
	Position      int64  `json:"position"`
	ID            string `json:"id"`
	AggregateType string `json:"aggregate_type"`
	AggregateID   string `json:"aggregate_id"`
	Type          string `json:"type"`
	SchemaVersion int    `json:"schema_version"`
	ContentType   string `json:"content_type"`
	Headers       string `json:"headers"`
	CreatedAt     int64  `json:"created_at"` // µs
	Payload       []byte `json:"-"`
}

// Answer is what headquarters says: how far it is with the log, and for take how much of it
// is stored.
type Answer struct {
	Error    string `json:"error,omitempty"`  // one of the constants below
	Reason   string `json:"reason,omitempty"` // in words
	Stored   int    `json:"stored,omitempty"` // how many leading events are
	Exists   bool   `json:"exists"`           // headquarters knows the log
	FirstSeq uint64 `json:"first_seq"`
	LastSeq  uint64 `json:"last_seq"`
	EventID  string `json:"event_id"` // of the last event
	Position int64  `json:"position"` // of the last event
}

const (
	Conflict    = "conflict"    // the log does not end here where the question says
	Refused     = "refused"     // the event after the stored ones cannot be taken
	Unavailable = "unavailable" // headquarters has trouble of its own
	Invalid     = "invalid"     // the question cannot be read
)

// Limits of a question. The largest event has 768 KiB with its headers.
const (
	batchBytes = 64 << 10 // a node adds no event above this: a slow line carries it in time
	maxBytes   = 4 << 20  // headquarters unpacks no more
	maxItems   = 10_000
)

var (
	packer, _   = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(2), zstd.WithLowerEncoderMem(true), zstd.WithWindowSize(1<<20))
	unpacker, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(2), zstd.WithDecoderMaxMemory(maxBytes), zstd.WithDecoderLowmem(true))
)

func (q *Question) Encode() ([]byte, error) {
	var b []byte
	add := func(v any) error {
		text, err := json.Marshal(v)
		b = append(binary.AppendUvarint(b, uint64(len(text))), text...)
		return err
	}
	err := add(q)
	for i := range q.Items {
		err = errors.Join(err, add(&q.Items[i]))
		b = append(binary.AppendUvarint(b, uint64(len(q.Items[i].Payload))), q.Items[i].Payload...)
	}
	return packer.EncodeAll(b, nil), err
}

// Decode reads a question. Any client with credentials may have sent it.
func Decode(data []byte) (*Question, error) {
	b, err := unpacker.DecodeAll(data, nil)
	if err != nil {
		return nil, fmt.Errorf("unpack: %w", err)
	}
	next := func() (part []byte, err error) {
		n, length := binary.Uvarint(b)
		if length <= 0 || n > uint64(len(b)-length) {
			return nil, errors.New("it is cut short")
		}
		part, b = b[length:length+int(n)], b[length+int(n):]
		return part, nil
	}
	q := &Question{}
	part, err := next()
	if err == nil {
		err = json.Unmarshal(part, q)
	}
	for err == nil && len(b) > 0 {
		var e Event
		if part, err = next(); err == nil {
			err = json.Unmarshal(part, &e)
		}
		if err == nil {
			e.Payload, err = next()
		}
		if q.Items = append(q.Items, e); len(q.Items) > maxItems {
			return nil, fmt.Errorf("it has more than %d events", maxItems)
		}
	}
	return q, err
}

// answer reads the answer to q. Any subscriber of the subject may have sent it: a stream, for
// example, acknowledges each message with JSON of its own.
func (q *Question) answer(data []byte) (Answer, error) {
	var a struct {
		Answer
		Exists *bool `json:"exists"` // every answer of headquarters has it
	}
	err := json.Unmarshal(data, &a)
	if err != nil || a.Exists == nil || a.Stored < 0 || a.Stored > len(q.Items) || a.Error == "" && a.Stored < len(q.Items) {
		return Answer{}, fmt.Errorf("the answer %.100q is not one of headquarters", data)
	}
	a.Answer.Exists = *a.Exists
	return a.Answer, nil
}
