package deliver

import (
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/kind"
	"outlog/outbox"
)

// NewEvent makes the document of an event: the one that `outlog events --json` shows. It fails for
// an event whose headers another program has damaged.
func NewEvent(r outbox.Record) (kind.Event, error) {
	if _, err := r.NotBefore(); err != nil {
		return kind.Event{}, err
	}
	body, err := document.Encode(&r)
	if err != nil {
		return kind.Event{}, err
	}
	return kind.Event{ID: r.EventID, Type: r.Type, AggregateType: r.AggregateType, AggregateID: r.AggregateID, Body: body}, nil
}
