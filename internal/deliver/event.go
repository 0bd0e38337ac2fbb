package deliver

import (
	"encoding/json"

	"outlog/internal/deliver/document"
	"outlog/internal/deliver/kind"
	"outlog/outbox"
)

// NewEvent makes the document of an event: the one that `outlog events --json` shows. It fails for
// an event whose headers another program has damaged.
func NewEvent(r outbox.Record) (kind.Event, error) {
	headers, err := r.Headers()
	if err == nil {
		_, err = r.NotBefore()
	}
	if err != nil {
		return kind.Event{}, err
	}
	r.RawHeaders = "{}"
	shown := document.NewEvent(&r, true)
	shown.Headers = headers
	body, err := json.Marshal(shown)
	return kind.Event{ID: r.EventID, Type: r.Type, AggregateType: r.AggregateType, AggregateID: r.AggregateID, Body: body}, err
}
