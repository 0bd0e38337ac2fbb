package consumer

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"outlog/internal/base/fastjson"
	"outlog/internal/engine/dispatch"
	"outlog/outbox"
	"outlog/store"
)

// decode converts a record of the log into the event that a handler gets.
func decode[T any](record *outbox.Record, attempt int) (*Event[T], error) {
	headers, err := record.Headers()
	if err != nil {
		return nil, err
	}

	// An invalid not_before header makes the event fail here.
	if _, err := record.NotBefore(); err != nil {
		return nil, err
	}

	event := &Event[T]{
		ID:               record.EventID,
		Position:         record.Position,
		AggregateType:    record.AggregateType,
		AggregateID:      record.AggregateID,
		AggregateVersion: record.AggregateVersion,
		Type:             record.Type,
		SchemaVersion:    record.SchemaVersion,
		ContentType:      record.ContentType,
		Headers:          headers,
		CreatedAt:        record.CreatedAt,
		Attempt:          attempt,
	}

	if raw, wantsBytes := any(&event.Data).(*[]byte); wantsBytes {
		*raw = bytes.Clone(record.Payload) // Other consumers share the record.
	} else if err := fastjson.Unmarshal(record.Payload, &event.Data); err != nil {
		return nil, fmt.Errorf("decode payload of %s %s: %w", record.Type, record.EventID, err)
	}
	return event, nil
}

// withUpcasters returns a route that upcasts each event before decoding it, if the event's type is
// registered. An event of an unknown version waits for a newer program. Any other error is permanent.
func (r Route) withUpcasters(registry *outbox.Registry) Route {
	if !registry.Has(r.eventType) {
		return r
	}

	handle := r.handle
	r.handle = func(ctx context.Context, tx *store.Tx, record *outbox.Record, attempt int) error {
		upcast, err := registry.Upcast(record)
		switch {
		case errors.Is(err, outbox.ErrUnknownVersion):
			return withVerdict(err, dispatch.UnknownSchemaVersion)
		case err != nil:
			return Permanent(err)
		}
		return handle(ctx, tx, &upcast, attempt)
	}
	return r
}
