package deliver

import (
	"encoding/json"

	"outlog/consumer"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/kind"
	"outlog/outbox"
)

// NewEvent makes the document of an event: the one that `outlog events --json`
// shows.
func NewEvent(e consumer.Event[[]byte]) (kind.Event, error) {
	r := outbox.Record{Position: e.Position, EventID: e.ID, AggregateType: e.AggregateType, AggregateID: e.AggregateID, AggregateVersion: e.AggregateVersion,
		Type: e.Type, SchemaVersion: e.SchemaVersion, ContentType: e.ContentType, CreatedAt: e.CreatedAt, Payload: e.Data}
	shown := document.NewEvent(&r, true)
	shown.Headers = e.Headers
	body, err := json.Marshal(shown)
	return kind.Event{ID: e.ID, Type: e.Type, AggregateType: e.AggregateType, AggregateID: e.AggregateID, Body: body}, err
}
