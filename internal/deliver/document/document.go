// Package document defines the JSON document of an event, which targets receive and commands show.
package document

import (
	"encoding/json"
	"time"
	"unicode/utf8"

	"outlog/internal/base/mediatype"
	"outlog/outbox"
)

// Event is an event of the log as documents show it. A payload that is JSON is
// shown as it is, any other as base64.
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
}

// Body is a payload: JSON as it is, or anything else as base64. A payload of another content type
// that happens to be valid JSON is in both fields, because only base64 keeps its exact bytes.
type Body struct {
	Payload       json.RawMessage `json:"payload,omitempty"`
	PayloadBase64 []byte          `json:"payload_base64,omitempty"`
}

// NewBody returns a payload as JSON if it is valid JSON, and otherwise as base64.
func NewBody(payload []byte) Body {
	if utf8.Valid(payload) && json.Valid(payload) { // json.Valid takes any bytes in a string
		return Body{Payload: payload}
	}
	return Body{PayloadBase64: payload}
}

// NewEvent returns the document of a record, with its payload or without.
func NewEvent(r *outbox.Record, payload bool) Event {
	e := Event{
		Position: r.Position, EventID: r.EventID,
		AggregateType: r.AggregateType, AggregateID: r.AggregateID, AggregateVersion: r.AggregateVersion,
		Type: r.Type, SchemaVersion: r.SchemaVersion, ContentType: r.ContentType, CreatedAt: r.CreatedAt,
	}
	e.Headers, _ = r.Headers() // damaged headers must not hide the event
	if payload {
		e.Body = NewBody(r.Payload)
		if r.ContentType != "" && !mediatype.IsJSON(r.ContentType) {
			e.PayloadBase64 = r.Payload
		}
	}
	return e
}
