package fleet

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/oklog/ulid/v2"
)

// A request is a sequence of parts, each preceded by its length, compressed as a whole: the
// Question as JSON, and for each event its description as JSON and its payload. A response is
// JSON.
//
// Both ends ignore fields that they do not know. A feature that an older headquarters must not
// ignore gets a verb of its own.

// The verbs of a request.
const (
	Look      = "look"       // where does the log end at headquarters?
	Begin     = "begin"      // start another log
	Take      = "take"       // store these events
	Part      = "part"       // keep this piece of a payload, which is the payload of the only item
	TakeParts = "take-parts" // like Take, for one event whose payload was sent in pieces
)

// Question is a site's request to headquarters.
type Question struct {
	Do     string `json:"do"`
	Name   string `json:"name"`            // of the log at headquarters, random
	LogID  string `json:"log_id"`          // of the node's log
	Host   string `json:"host"`            // where the node runs
	Head   int64  `json:"head"`            // highest position of the node's log
	Parked int64  `json:"held,omitempty"`  // how many events the node has parked because sending some of them failed
	Waits  int64  `json:"waits,omitempty"` // age in ms of the oldest event that is neither at headquarters nor in this request
	// Seq is, for Begin, the number of the first event to come; else that of the last event
	// that the node knows headquarters to have.
	Seq uint64 `json:"seq,omitempty"`
	// Prev is the position of the event before the first one of this request, or of this log.
	Prev int64 `json:"prev,omitempty"`
	// Last is, for Look and Begin, the last event that headquarters has confirmed to the node.
	Last Last `json:"last,omitzero"`
	// Probe marks a Look after a start, or after a request without a response. Its Backlog has no
	// ids, and headquarters may respond with Answer.Reported.
	Probe bool `json:"probe,omitempty"`
	// Copy says, for Look and Begin, that the node runs on a backup or a copy of its directory, and
	// has not agreed with headquarters on a log since.
	Copy bool `json:"copy,omitempty"`
	// From is, for Begin, the log in which the node has sent so far. It is nil for a node's first
	// log, and in the requests of older sites.
	From *From `json:"from,omitempty"`
	// Upload is, for Part and TakeParts, the payload that is sent in pieces.
	Upload Upload `json:"upload,omitzero"`
	// Report is nil in the requests of older sites, which also lack Last, Seq in Look, and
	// Prev in Begin.
	Report *Report `json:"report,omitempty"`
	Items  []Event `json:"-"`
}

// Last identifies an event of a site's log.
type Last struct {
	ID        string `json:"id"`
	CreatedAt int64  `json:"at,omitempty"` // µs; 0 if the event was pruned
}

// From describes the log that a node leaves, so that headquarters can count what it lacks of it.
type From struct {
	Name string `json:"name"`
	Seq  uint64 `json:"seq"` // of the last event that headquarters has confirmed
	// Resent is how many of the confirmed events that headquarters may lack will come again.
	Resent uint64 `json:"resent,omitempty"`
	// First and After are Seq and Prev of the log's Begin. First is 0 if an older version began it.
	First uint64 `json:"first,omitempty"`
	After int64  `json:"after,omitempty"`
	// Intact says that the node still has the last event that it sent in this log, and the last one
	// that it reported. It leaves the log only because it cannot tell which parked events arrived.
	Intact bool `json:"intact,omitempty"`
}

// Lost returns how many confirmed events will not come again to a headquarters at which the log
// ends with this number.
func (f *From) Lost(end uint64) int64 { return max(0, int64(f.Seq)-int64(end)-int64(f.Resent)) }

// Upload describes a payload that is sent in pieces.
type Upload struct {
	Sum    []byte `json:"sum"` // SHA-256 of the whole payload
	Size   int    `json:"size"`
	Offset int    `json:"offset,omitempty"` // of this piece
}

// Report is a site's summary of its own health.
type Report struct {
	// Unsent has the ids of the first event after the cursor and of the log's last event, separated
	// by a space.
	Unsent string `json:"unsent,omitempty"`
	// Backlog is nil in the reports of older sites, which also lack Captures.
	Backlog *Backlog `json:"backlog,omitempty"`
	// Captures says that the site captures tables, so it loses changes together with its log.
	Captures bool `json:"captures,omitempty"`
	// FailedID is the oldest event that the site could not send, and Failure is the reason.
	FailedID string    `json:"failed_id,omitempty"`
	Failure  string    `json:"failure,omitempty"`
	Problems []Problem `json:"problems,omitempty"`
	// Rivals names two headquarters that have recently responded to the same request.
	Rivals []string `json:"rivals,omitempty"`
}

// Backlog is what a site still has to send after a request, apart from delayed events. If the
// site loses its log, headquarters counts which of these events arrive another way.
type Backlog struct {
	Events int64 `json:"events"`
	// IDs are separated by spaces. Of a long backlog they are those at both ends.
	IDs string `json:"ids,omitempty"`
}

// Problem is one of the reasons in a site's health.
type Problem struct {
	Text string `json:"text"`
	// StopsEvents says that events may not be reaching the site's log, and so headquarters.
	StopsEvents bool `json:"stops_events,omitempty"`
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

// Answer is headquarters' response: where the log ends there, and how many events of the
// request are stored.
type Answer struct {
	Error    string `json:"error,omitempty"`  // one of the constants below
	Reason   string `json:"reason,omitempty"` // in words
	Stored   int    `json:"stored,omitempty"` // number of leading items that are stored
	Exists   bool   `json:"exists"`           // headquarters knows the log
	FirstSeq uint64 `json:"first_seq"`
	LastSeq  uint64 `json:"last_seq"`
	EventID  string `json:"event_id"` // of the last event
	Position int64  `json:"position"` // of the last event
	// By names the process that responds. An older headquarters leaves it empty, and knows
	// neither Part nor TakeParts.
	By   string `json:"by,omitempty"`
	Kept bool   `json:"kept,omitempty"` // Look: the log ends elsewhere, but headquarters has Question.Last
	Have int    `json:"have,omitempty"` // Part: how many bytes of the payload headquarters has
	// Unheard is set in the response to a Look with Copy if headquarters has not heard from that log
	// since its own restore. Both ends may then lack the same events, so the node begins another log.
	Unheard bool `json:"unheard,omitempty"`
	// Reported is set in the response to a Probe if the node has or had a backlog. Headquarters
	// has not stored the report then: the node first checks that it still has that event, and
	// then asks again.
	Reported *Reported `json:"reported,omitempty"`
}

// Reported is the last event of the backlog that headquarters knows of, and zero if there is none.
type Reported struct {
	ID       string `json:"id,omitempty"`
	Position int64  `json:"position,omitempty"`
}

// The errors in a response.
const (
	Conflict    = "conflict"    // the log does not end where the request says
	Refused     = "refused"     // the event after the stored ones cannot be imported
	Unavailable = "unavailable" // headquarters has trouble of its own
	Invalid     = "invalid"     // the request cannot be read
)

// Limits of a request. The largest event has 768 KiB with its headers.
const (
	MaxBytes = 4 << 20 // unpacked, and of an Upload
	maxItems = 10_000

	maxNamed    = 128 // ids at each end of a Backlog, and of its parked events
	maxProblems = 5
	maxText     = 400 // bytes of each text in a Report
)

var (
	packer, _   = zstd.NewWriter(nil, zstd.WithEncoderConcurrency(2), zstd.WithLowerEncoderMem(true), zstd.WithWindowSize(1<<20))
	unpacker, _ = zstd.NewReader(nil, zstd.WithDecoderConcurrency(2), zstd.WithDecoderMaxMemory(MaxBytes), zstd.WithDecoderLowmem(true))
)

// Encode returns the request as it is sent.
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

// Decode reads a request, and cuts its Report to the limits. Any client with credentials may have sent it.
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
	if q.Report != nil {
		q.Report.shorten()
	}
	if err != nil {
		return q, err
	}
	for len(b) > 0 {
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
		if err != nil {
			return q, err
		}
	}
	return q, nil
}

// parseAnswer reads a response. Any subscriber of the subject may have sent it: a stream, for
// example, acknowledges each message with JSON of its own.
func parseAnswer(data []byte) (_ Answer, ok bool) {
	var a struct {
		Answer
		Exists *bool `json:"exists"` // every response of headquarters has it
	}
	if json.Unmarshal(data, &a) != nil || a.Exists == nil {
		return Answer{}, false
	}
	a.Answer.Exists = *a.Exists
	return a.Answer, true
}

// answer reads the response to q, and checks that it fits q.
func (q *Question) answer(data []byte) (Answer, error) {
	a, ok := parseAnswer(data)
	unexplained := a.Error == "" && a.Stored < len(q.Items)
	if !ok || a.Stored < 0 || a.Stored > len(q.Items) || unexplained || a.Have < 0 || a.Have > q.Upload.Size {
		return Answer{}, fmt.Errorf("the response %.100q is not from headquarters", data)
	}
	return a, nil
}

// shorten cuts the report to the limits of a request.
func (r *Report) shorten() {
	cut := func(s *string) { *s = strings.ToValidUTF8((*s)[:min(len(*s), maxText)], "") }
	r.Problems, r.Rivals = r.Problems[:min(len(r.Problems), maxProblems)], r.Rivals[:min(len(r.Rivals), 2)]
	if b := r.Backlog; b != nil {
		b.IDs = strings.ToValidUTF8(b.IDs[:min(len(b.IDs), 3*maxNamed*(ulid.EncodedSize+1))], "")
	}
	cut(&r.Unsent)
	cut(&r.FailedID)
	cut(&r.Failure)
	for i := range r.Problems {
		cut(&r.Problems[i].Text)
	}
	for i := range r.Rivals {
		cut(&r.Rivals[i])
	}
}
