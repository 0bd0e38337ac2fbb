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

// A request is a sequence of length-prefixed frames, compressed as a whole with zstd. The first
// frame is the Request as JSON. Each event adds two frames: the Event as JSON, and its payload.
// A response is plain JSON.
//
// Both sides ignore fields that they do not know. A feature that an older headquarters must not
// ignore gets a verb of its own.

// The verbs of a request.
const (
	// VerbTail asks where the site log ends at headquarters.
	VerbTail = "look"
	// VerbBegin starts a new site log.
	VerbBegin = "begin"
	// VerbImport stores the request's events.
	VerbImport = "take"
	// VerbUploadPiece uploads a piece of a large payload, as the payload of the request's only
	// event.
	VerbUploadPiece = "part"
	// VerbImportUpload is like VerbImport, for one event whose payload was uploaded in pieces.
	VerbImportUpload = "take-parts"
)

// Request is a site's request to headquarters.
type Request struct {
	Verb string `json:"do"`

	// LogName is the name of the site log, which the node has chosen at random.
	LogName string `json:"name"`
	// DirectoryID identifies the node's data directory. It is the id of the local log, so a copy or
	// a backup has the same id.
	DirectoryID string `json:"log_id"`
	// Host is the node's host name and database path.
	Host string `json:"host"`

	// Head is the highest position in the node's local log.
	Head int64 `json:"head"`
	// Parked counts the events that the node could not send, and the events that wait behind them.
	Parked int64 `json:"held,omitempty"`
	// LagMillis is the age of the oldest event that is neither at headquarters nor in this request.
	LagMillis int64 `json:"waits,omitempty"`

	// Seq is the sequence number at which the node expects the site log to end. For VerbBegin, it is
	// the number that the new site log's first event will get.
	Seq uint64 `json:"seq,omitempty"`
	// PrevPosition is the position that precedes the first event of this request. For VerbBegin, it
	// precedes the first event of the new site log.
	PrevPosition int64 `json:"prev,omitempty"`
	// LastAcked is the last event that headquarters has acknowledged to the node. It is set for
	// VerbTail and VerbBegin.
	LastAcked EventRef `json:"last,omitzero"`

	// IsHandshake marks the first VerbTail after a start or after a lost response. The node may have
	// been restored meanwhile, which Response.ReportedHead lets it check. The Backlog of a handshake
	// has no ids.
	IsHandshake bool `json:"probe,omitempty"`
	// IsCopy is true if the node runs on a backup or a copy of its directory, and has not agreed
	// with headquarters on a site log since. It is set for VerbTail and VerbBegin.
	IsCopy bool `json:"copy,omitempty"`
	// PreviousLog is the site log that a VerbBegin replaces. It is nil for a node's first site log,
	// and in requests from older nodes.
	PreviousLog *PreviousLog `json:"from,omitempty"`
	// Upload describes the payload of VerbUploadPiece and VerbImportUpload.
	Upload Upload `json:"upload,omitzero"`

	// Report is nil in requests from older nodes. Those also lack LastAcked, Seq in VerbTail, and
	// PrevPosition in VerbBegin.
	Report *Report `json:"report,omitempty"`
	Events []Event `json:"-"`
}

// EventRef identifies an event of a node's local log.
type EventRef struct {
	ID        string `json:"id"`
	CreatedAt int64  `json:"at,omitempty"` // in Unix microseconds, or 0 if the event was pruned
}

// PreviousLog describes the site log that a node leaves, so that headquarters can count which
// of its events are lost.
type PreviousLog struct {
	Name string `json:"name"`
	// LastSeq is the sequence number of the last event that headquarters has acknowledged.
	LastSeq uint64 `json:"seq"`
	// ResendCount counts the acknowledged events that headquarters lacks and the node will resend.
	ResendCount uint64 `json:"resent,omitempty"`
	// FirstSeq and StartPosition are the Seq and PrevPosition of the log's VerbBegin. FirstSeq is 0 if
	// the node ran an older version when it began the site log.
	FirstSeq      uint64 `json:"first,omitempty"`
	StartPosition int64  `json:"after,omitempty"`
	// Intact is true if the node still has the last event that headquarters received in this log, and
	// sees no other sign of a loss. It leaves the log only because it cannot tell which parked events
	// have arrived.
	Intact bool `json:"intact,omitempty"`
}

// LostEvents returns how many acknowledged events are lost if headquarters has the site log only up
// to endSeq. Events that the node will send again are not lost.
func (p *PreviousLog) LostEvents(endSeq uint64) int64 {
	missingAtHeadquarters := int64(p.LastSeq) - int64(endSeq)
	return max(0, missingAtHeadquarters-int64(p.ResendCount))
}

// Upload describes a payload that is sent in pieces.
type Upload struct {
	Sum    []byte `json:"sum"` // the SHA-256 of the whole payload
	Size   int    `json:"size"`
	Offset int    `json:"offset,omitempty"` // where this request's piece starts
}

// Report is a site's summary of its own health.
type Report struct {
	// NextAndHeadIDs has the ids of the first event after the cursor and of the local log's last event,
	// separated by a space.
	NextAndHeadIDs string `json:"unsent,omitempty"`
	// Backlog is nil in reports from older nodes, which also lack CapturesTables.
	Backlog *Backlog `json:"backlog,omitempty"`
	// CapturesTables is true if the site captures tables. If it loses its local log, it loses changes
	// too.
	CapturesTables bool `json:"captures,omitempty"`
	// FailedID is the oldest event that the site could not send, and Failure is the reason.
	FailedID string    `json:"failed_id,omitempty"`
	Failure  string    `json:"failure,omitempty"`
	Problems []Problem `json:"problems,omitempty"`
	// Rivals names two headquarters that have recently responded to the same request.
	Rivals []string `json:"rivals,omitempty"`
}

// Backlog describes the events that a site still has to send after a request, apart from delayed
// events. If the site loses its local log, headquarters uses it to count the missing events.
type Backlog struct {
	Events int64 `json:"events"`
	// IDs are separated by spaces. For a long backlog, only the first and the last ids are listed.
	IDs string `json:"ids,omitempty"`
}

// Problem is one of the reasons in a site's health.
type Problem struct {
	Text string `json:"text"`
	// StopsEvents is true if the problem may keep events out of the node's local log.
	StopsEvents bool `json:"stops_events,omitempty"`
}

// Event is an event as the node's local log has it.
type Event struct {
	Position      int64  `json:"position"`
	ID            string `json:"id"`
	AggregateType string `json:"aggregate_type"`
	AggregateID   string `json:"aggregate_id"`
	Type          string `json:"type"`
	SchemaVersion int    `json:"schema_version"`
	ContentType   string `json:"content_type"`
	Headers       string `json:"headers"`
	CreatedAt     int64  `json:"created_at"` // in Unix microseconds
	Payload       []byte `json:"-"`
}

// Response is headquarters' response to a Request.
type Response struct {
	// Error is one of the Code constants, or "". Reason explains it to people.
	Error  string `json:"error,omitempty"`
	Reason string `json:"reason,omitempty"`
	// Stored is how many of the request's events, from the first, are stored.
	Stored int `json:"stored,omitempty"`

	// Exists is true if headquarters knows the site log. The next fields then give the log's range
	// of sequence numbers, and its last event.
	Exists   bool   `json:"exists"`
	FirstSeq uint64 `json:"first_seq"`
	LastSeq  uint64 `json:"last_seq"`
	EventID  string `json:"event_id"`
	Position int64  `json:"position"`

	// Responder names the headquarters process. An older headquarters leaves it empty, and does not
	// support uploads in pieces.
	Responder string `json:"by,omitempty"`
	// HasLastAcked is set for VerbTail if headquarters has the event Request.LastAcked,
	// although the site log may end elsewhere.
	HasLastAcked bool `json:"kept,omitempty"`
	// ReceivedBytes is how much of the payload headquarters has after a VerbUploadPiece.
	ReceivedBytes int `json:"have,omitempty"`

	// BothRestored is set for a VerbTail with IsCopy if headquarters has not heard from the site
	// log since its own restore. Both sides may then lack the same events, so the node begins a new
	// site log.
	BothRestored bool `json:"unheard,omitempty"`
	// ReportedHead is set for a handshake if the node has or had a backlog. The node checks that it
	// still has this event, and repeats the request. Only then does headquarters store its report.
	// It is also set for a node that is behind its site log, and had a backlog.
	ReportedHead *ReportedHead `json:"reported,omitempty"`
}

// ReportedHead is the last event of a node's local log, as of the node's last report. It is zero if
// that report had no backlog.
type ReportedHead struct {
	ID       string `json:"id,omitempty"`
	Position int64  `json:"position,omitempty"`
}

// The values of Response.Error.
const (
	CodeConflict    = "conflict"    // The site log does not end at Request.Seq.
	CodeRefused     = "refused"     // The event after the stored ones cannot be imported.
	CodeUnavailable = "unavailable" // Headquarters is busy, or has failed.
	CodeInvalid     = "invalid"     // The request cannot be read.
)

// Limits of a request. The largest event has 768 KiB with its headers.
const (
	// MaxBytes limits a decompressed request, and the payload of an Upload.
	MaxBytes  = 4 << 20
	maxEvents = 10_000

	// maxBacklogIDs limits each of the three groups of ids in a Backlog: the parked events, the
	// first events, and the last events.
	maxBacklogIDs = 128
	maxProblems   = 5
	maxTextBytes  = 400
)

var (
	compressor, _ = zstd.NewWriter(nil,
		zstd.WithEncoderConcurrency(2), zstd.WithLowerEncoderMem(true), zstd.WithWindowSize(1<<20))
	decompressor, _ = zstd.NewReader(nil,
		zstd.WithDecoderConcurrency(2), zstd.WithDecoderMaxMemory(MaxBytes), zstd.WithDecoderLowmem(true))
)

// Encode returns the request in its wire format.
func (r *Request) Encode() ([]byte, error) {
	header, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	frames := appendFrame(nil, header)

	for i := range r.Events {
		event := &r.Events[i]
		metadata, err := json.Marshal(event)
		if err != nil {
			return nil, err
		}
		frames = appendFrame(frames, metadata)
		frames = appendFrame(frames, event.Payload)
	}
	return compressor.EncodeAll(frames, nil), nil
}

func appendFrame(frames, data []byte) []byte {
	frames = binary.AppendUvarint(frames, uint64(len(data)))
	return append(frames, data...)
}

// DecodeRequest parses a request, and truncates its Report to the limits. The data is
// untrusted, because any client with credentials may have sent it.
func DecodeRequest(data []byte) (*Request, error) {
	decompressed, err := decompressor.DecodeAll(data, nil)
	if err != nil {
		return nil, fmt.Errorf("unpack: %w", err)
	}
	frames := frameReader{rest: decompressed}

	req := &Request{}
	if err := frames.nextJSON(req); err != nil {
		return nil, err
	}
	if req.Report != nil {
		req.Report.truncate()
	}

	for len(frames.rest) > 0 {
		if len(req.Events) == maxEvents {
			return nil, fmt.Errorf("it has more than %d events", maxEvents)
		}

		var event Event
		if err := frames.nextJSON(&event); err != nil {
			return nil, err
		}
		if event.Payload, err = frames.next(); err != nil {
			return nil, err
		}
		req.Events = append(req.Events, event)
	}
	return req, nil
}

// frameReader splits a decompressed request into its frames, without copying them.
type frameReader struct{ rest []byte }

// next consumes one frame, a uvarint length followed by that many bytes, and returns those bytes.
func (r *frameReader) next() ([]byte, error) {
	size, prefixSize := binary.Uvarint(r.rest)
	if prefixSize <= 0 || size > uint64(len(r.rest)-prefixSize) {
		return nil, errors.New("a frame is truncated")
	}

	end := prefixSize + int(size)
	frame := r.rest[prefixSize:end]
	r.rest = r.rest[end:]
	return frame, nil
}

func (r *frameReader) nextJSON(v any) error {
	frame, err := r.next()
	if err != nil {
		return err
	}
	return json.Unmarshal(frame, v)
}

// parseResponse parses a response, and reports whether it comes from a headquarters. Any subscriber
// of the NATS subject can reply to a request. A stream that listens on the subject, for example,
// replies with its own JSON acknowledgement.
func parseResponse(data []byte) (_ Response, ok bool) {
	// The pointer Exists shadows Response.Exists, to tell a missing key from false.
	var resp struct {
		Response
		Exists *bool `json:"exists"` // Every response from headquarters has this key.
	}
	if err := json.Unmarshal(data, &resp); err != nil {
		return Response{}, false
	}
	if resp.Exists == nil {
		return Response{}, false
	}

	resp.Response.Exists = *resp.Exists
	return resp.Response, true
}

// decodeResponse parses the response to this request, and checks that its counts are plausible.
func (r *Request) decodeResponse(data []byte) (Response, error) {
	resp, ok := parseResponse(data)
	isStoredInRange := resp.Stored >= 0 && resp.Stored <= len(r.Events)
	isReceivedInRange := resp.ReceivedBytes >= 0 && resp.ReceivedBytes <= r.Upload.Size
	accountsForAllEvents := resp.Stored == len(r.Events) || resp.Error != ""
	if !ok || !isStoredInRange || !isReceivedInRange || !accountsForAllEvents {
		return Response{}, fmt.Errorf("the response %.100q is not from headquarters", data)
	}
	return resp, nil
}

// truncate shortens the report's lists and texts to the limits of a request.
func (r *Report) truncate() {
	r.NextAndHeadIDs = truncateText(r.NextAndHeadIDs, maxTextBytes)
	r.FailedID = truncateText(r.FailedID, maxTextBytes)
	r.Failure = truncateText(r.Failure, maxTextBytes)

	if r.Backlog != nil {
		const bytesPerID = ulid.EncodedSize + len(" ")
		const idGroups = 3 // The parked events, the first events and the last events.
		r.Backlog.IDs = truncateText(r.Backlog.IDs, idGroups*maxBacklogIDs*bytesPerID)
	}

	r.Problems = r.Problems[:min(len(r.Problems), maxProblems)]
	for i := range r.Problems {
		r.Problems[i].Text = truncateText(r.Problems[i].Text, maxTextBytes)
	}

	const maxRivals = 2
	r.Rivals = r.Rivals[:min(len(r.Rivals), maxRivals)]
	for i := range r.Rivals {
		r.Rivals[i] = truncateText(r.Rivals[i], maxTextBytes)
	}
}

// truncateText returns at most maxBytes of text, as valid UTF-8.
func truncateText(text string, maxBytes int) string {
	return strings.ToValidUTF8(text[:min(len(text), maxBytes)], "")
}
