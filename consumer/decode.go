package consumer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	jsonv2 "github.com/go-json-experiment/json"
	jsonv1 "github.com/go-json-experiment/json/v1"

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
	} else if err := unmarshal(record.Payload, &event.Data); err != nil {
		return nil, fmt.Errorf("decode payload of %s %s: %w", record.Type, record.EventID, err)
	}
	return event, nil
}

// unmarshal does what json.Unmarshal does for a zero value, in less than half the time. It tries the
// Go project's newer decoder first, and falls back to encoding/json after any error. FuzzUnmarshal
// compares the results.
func unmarshal[T any](payload []byte, data *T) error {
	if jsonv2.Unmarshal(payload, data, encodingJSONRules) == nil {
		return nil
	}
	*data = *new(T)
	return json.Unmarshal(payload, data)
}

var encodingJSONRules = jsonv2.JoinOptions(
	jsonv1.DefaultOptionsV1(),
	jsonv1.ReportErrorsWithLegacySemantics(false), // It would read each payload twice.
	jsonv1.StringifyWithLegacySemantics(false),    // It would accept "NaN" as a number.
	jsonv2.WithUnmarshalers(jsonv2.JoinUnmarshalers(
		jsonv2.UnmarshalFunc(func([]byte, *json.Number) error { return errNumber }),
		jsonv2.UnmarshalFunc(func(b []byte, t *time.Time) error { return t.UnmarshalJSON(b) }),
	)),
)

var errNumber = errors.New("only encoding/json knows its type Number")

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
			return &verdictError{err, dispatch.UnknownSchemaVersion, 0}
		case err != nil:
			return Permanent(err)
		}
		return handle(ctx, tx, &upcast, attempt)
	}
	return r
}
