package deliver

import (
	"encoding/json"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/outbox"
)

// Event is an event as it is passed to a target.
type Event struct {
	ID                         string // ULID, the same at each attempt
	Type                       string
	AggregateType, AggregateID string
	Body                       []byte // the document without a newline, or the result of the target's body expression
	// IsText is true if Body is a string that the body expression has yielded.
	IsText bool
	// Unconditional is true for a test event, which is sent whatever the target's when says.
	Unconditional bool
	// Alone is true for a retry or a test event, which shares no batch with other events.
	Alone bool
}

// ContentType returns the media type of Body.
func (e Event) ContentType() string {
	if e.IsText && !json.Valid(e.Body) {
		return "text/plain; charset=utf-8"
	}
	return "application/json"
}

// NewEvent makes the document of an event: the one that `outlog events --json`
// shows.
func NewEvent(e consumer.Event[[]byte]) (Event, error) {
	r := outbox.Record{Position: e.Position, EventID: e.ID, AggregateType: e.AggregateType, AggregateID: e.AggregateID, AggregateVersion: e.AggregateVersion,
		Type: e.Type, SchemaVersion: e.SchemaVersion, ContentType: e.ContentType, CreatedAt: e.CreatedAt, Payload: e.Data}
	document := admin.NewEvent(&r, true)
	document.Headers = e.Headers
	body, err := json.Marshal(document)
	return Event{ID: e.ID, Type: e.Type, AggregateType: e.AggregateType, AggregateID: e.AggregateID, Body: body}, err
}
