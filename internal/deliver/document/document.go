// Package document defines the JSON document of an event, which targets receive and commands show.
package document

import (
	"encoding/json"
	"time"
	"unicode/utf8"

	"outlog/internal/base/mediatype"
	"outlog/internal/base/received"
	"outlog/outbox"
)

// Event is the JSON representation of an event in the log.
type Event struct {
	Position         int64             `json:"position"`
	EventID          string            `json:"event_id"`
	AggregateType    string            `json:"aggregate_type"`
	AggregateID      string            `json:"aggregate_id"`
	AggregateVersion int64             `json:"aggregate_version"`
	Type             string            `json:"type"`
	SchemaVersion    int               `json:"schema_version"`
	ContentType      string            `json:"content_type"`
	Headers          map[string]string `json:"headers,omitempty"`
	CreatedAt        time.Time         `json:"created_at"`
	Body

	// Source is the service from which a stored event was received, or "". The JSON has it as a header.
	Source string `json:"-"`
}

// Body holds a JSON payload unchanged, and any other payload as base64. If a payload of another
// content type happens to be valid JSON, both fields are set, because only base64 keeps its
// exact bytes.
type Body struct {
	Payload       json.RawMessage `json:"payload,omitempty"`
	PayloadBase64 []byte          `json:"payload_base64,omitempty"`
}

// NewBody returns a payload as JSON if it is valid JSON, and otherwise as base64.
func NewBody(payload []byte) Body {
	// json.Valid alone would accept invalid UTF-8 inside a string.
	if utf8.Valid(payload) && json.Valid(payload) {
		return Body{Payload: payload}
	}
	return Body{PayloadBase64: payload}
}

// NewEvent returns the document of a record.
func NewEvent(r *outbox.Record, includePayload bool) Event {
	e := Event{
		Position:         r.Position,
		EventID:          r.EventID,
		AggregateType:    r.AggregateType,
		AggregateVersion: r.AggregateVersion,
		Type:             r.Type,
		SchemaVersion:    r.SchemaVersion,
		ContentType:      r.ContentType,
		CreatedAt:        r.CreatedAt,
	}
	e.AggregateID, e.Source = received.Split(r.AggregateID)
	e.Headers, _ = r.Headers() // Damaged headers must not hide the event.

	if includePayload {
		e.Body = NewBody(r.Payload)
		if r.ContentType != "" && !mediatype.IsJSON(r.ContentType) {
			e.PayloadBase64 = r.Payload
		}
	}
	return e
}
