// Package derivedid computes deterministic ids for the events that a handler appends without an id.
// Such an id is a ULID of three parts:
//
//	48 bits   the time of the event being handled, called the input
//	48 bits   a hash of the consumer's name and the input's id
//	32 bits   a hash of the event's content, and of how many equal events came before it
//
// A handler that runs again therefore produces the same ids. All events of one consumer and input
// share a prefix, so one range scan of the log's id index finds them.
//
// Earlier versions numbered the events of a call instead. Logs keep those ids; see Input.LegacyID.
package derivedid

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"math"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/base/received"
)

// Input is an event that a consumer handles.
type Input struct {
	Consumer  string
	EventID   string
	CreatedAt time.Time

	// IsShared is true if the event was received from another service, or has ReplyHeader.
	IsShared bool
}

// ReplyHeader marks an event that a handler has appended. Version 0.9 sets it only on events that result from
// a received one, but derives the same ids from every event that has it.
const ReplyHeader = "outlog_reply"

// IsReply reports whether an event's stored headers have ReplyHeader.
func IsReply(rawHeaders string) bool { return strings.Contains(rawHeaders, `"`+ReplyHeader+`":"true"`) }

// For completes in with its event's stored aggregate id and headers.
//
// A shared event gets the time of its id. After a restore, handlers append their events again at a later time,
// and the events that result from those must keep their ids, or receivers would apply them twice.
func (in Input) For(aggregateKey, rawHeaders string) Input {
	in.IsShared = received.Is(aggregateKey) || IsReply(rawHeaders)
	if !in.IsShared {
		return in
	}

	if id, err := ulid.ParseStrict(in.EventID); err == nil {
		in.CreatedAt = ulid.Time(id.Time())
	}
	return in
}

// Substitute returns the id for a source's event whose own id belongs to another event.
func Substitute(source, eventID string) string {
	id, _ := ulid.Parse(eventID) // Any time will do if it is no ULID.
	return Input{Consumer: "source " + source, EventID: eventID, CreatedAt: ulid.Time(id.Time())}.idWithSuffix(0)
}

// ContentHash is a hash of the fields that decide whether two events are equal.
type ContentHash [sha256.Size]byte

// By returns the hash of this content as a service's reply. Two services may have consumers of the same name,
// and their equal replies to one event are still two events.
func (h ContentHash) By(service string) ContentHash { return sha256.Sum256(append(h[:], service...)) }

// ID returns the id of an appended event. occurrence is the number of events with the same content
// that were appended before it for this input.
func (in Input) ID(content ContentHash, occurrence uint64) string {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(content[:], occurrence))
	return in.idWithSuffix(binary.BigEndian.Uint32(sum[:]))
}

// Range returns the lowest and the highest result of ID.
func (in Input) Range() (first, last string) {
	return in.idWithSuffix(0), in.idWithSuffix(math.MaxUint32)
}

// TimePrefix returns the text with which the ids of all consumers for this input begin.
func (in Input) TimePrefix() string { return in.ulid(nil)[:10] }

func (in Input) idWithSuffix(suffix uint32) string {
	sum := sha256.Sum256(in.hashInput())
	return in.ulid(binary.BigEndian.AppendUint32(sum[:6], suffix))
}

// LegacyID returns the id that earlier versions gave to the event with this ordinal, counted from 0.
// Ordinals can have gaps, because an event that was rolled back used one too.
func (in Input) LegacyID(ordinal uint64) string {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64(in.hashInput(), ordinal))
	return in.ulid(sum[:10])
}

func (in Input) hashInput() []byte { return []byte(in.Consumer + "\x00" + in.EventID + "\x00") }

func (in Input) ulid(entropy []byte) string {
	var u ulid.ULID
	_ = u.SetTime(ulid.Timestamp(in.CreatedAt)) // This fails only after the year 10889.
	_ = u.SetEntropy(entropy)
	return u.String()
}

// ErrChanged matches the refusal of an event that differs from the one that its handler has appended before.
var ErrChanged = errors.New("the handler's event has changed")
