package deliver

import (
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/kind"
	"outlog/outbox"
)

// NewEvent encodes a record as the JSON document that `outlog events --json` shows. It returns
// an error if another program has damaged the record's headers.
func NewEvent(r outbox.Record) (kind.Event, error) {
	if _, err := r.NotBefore(); err != nil {
		return kind.Event{}, err
	}
	body, err := document.Encode(&r)
	if err != nil {
		return kind.Event{}, err
	}

	return kind.Event{
		ID:            r.EventID,
		Type:          r.Type,
		AggregateType: r.AggregateType,
		AggregateID:   r.AggregateID,
		Body:          body,
	}, nil
}
