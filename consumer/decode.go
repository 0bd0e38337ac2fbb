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

// decode returns a record as a handler takes it.
func decode[T any](record *outbox.Record, attempt int) (*Event[T], error) {
	headers, err := record.Headers()
	if err == nil {
		_, err = record.NotBefore()
	}
	if err != nil {
		return nil, err
	}
	event := &Event[T]{ID: record.EventID, Position: record.Position, AggregateType: record.AggregateType, AggregateID: record.AggregateID, AggregateVersion: record.AggregateVersion,
		Type: record.Type, SchemaVersion: record.SchemaVersion, ContentType: record.ContentType, Headers: headers, CreatedAt: record.CreatedAt, Attempt: attempt}
	if raw, ok := any(&event.Data).(*[]byte); ok { // bytes are taken as they are
		*raw = bytes.Clone(record.Payload) // others read the record too
	} else if err := unmarshal(record.Payload, &event.Data); err != nil {
		return nil, fmt.Errorf("decode payload of %s %s: %w", record.Type, record.EventID, err)
	}
	return event, nil
}

// unmarshal is json.Unmarshal into a zero value, in less than half the time. It tries the Go project's
// newer decoder with the rules of encoding/json, and leaves all that it refuses to encoding/json.
// FuzzUnmarshal compares the two.
func unmarshal[T any](payload []byte, data *T) error {
	if jsonv2.Unmarshal(payload, data, encodingJSONRules) == nil {
		return nil
	}
	*data = *new(T)
	return json.Unmarshal(payload, data)
}

var encodingJSONRules = jsonv2.JoinOptions(
	jsonv1.DefaultOptionsV1(),
	jsonv1.ReportErrorsWithLegacySemantics(false), // it would read each payload twice
	jsonv1.StringifyWithLegacySemantics(false),    // it would take "NaN" for a number
	jsonv2.WithUnmarshalers(jsonv2.JoinUnmarshalers(
		jsonv2.UnmarshalFunc(func([]byte, *json.Number) error { return errNumber }),
		jsonv2.UnmarshalFunc(func(b []byte, t *time.Time) error { return t.UnmarshalJSON(b) }),
	)),
)

var errNumber = errors.New("only encoding/json knows its type Number")

// withUpcasters leads the events of a registered type through its upcasters before they are
// decoded. An event of an unknown version waits; any other that cannot be upcast is dead.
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
