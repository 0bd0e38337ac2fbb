package consumer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	jsonv2 "github.com/go-json-experiment/json"
	jsonv1 "github.com/go-json-experiment/json/v1"

	"outlog/outbox"
	"outlog/store"
)

// decode returns a record as a handler takes it.
func decode[T any](r *outbox.Record, attempt int) (*Event[T], error) {
	headers, err := r.Headers()
	if err == nil {
		_, err = r.NotBefore()
	}
	if err != nil {
		return nil, err
	}
	e := &Event[T]{ID: r.EventID, Position: r.Position, AggregateType: r.AggregateType, AggregateID: r.AggregateID, AggregateVersion: r.AggregateVersion,
		Type: r.Type, SchemaVersion: r.SchemaVersion, ContentType: r.ContentType, Headers: headers, CreatedAt: r.CreatedAt, Attempt: attempt}
	if raw, ok := any(&e.Data).(*[]byte); ok { // bytes are taken as they are
		*raw = bytes.Clone(r.Payload) // others read the record too
	} else if err := unmarshal(r.Payload, &e.Data); err != nil {
		return nil, fmt.Errorf("decode payload of %s %s: %w", r.Type, r.EventID, err)
	}
	return e, nil
}

// unmarshal is json.Unmarshal into a zero value, in less than half the time. It tries the Go project's
// newer decoder with the rules of encoding/json, and leaves all that it refuses to encoding/json.
// FuzzUnmarshal compares the two.
func unmarshal[T any](payload []byte, data *T) error {
	if jsonv2.Unmarshal(payload, data, oldRules) == nil {
		return nil
	}
	*data = *new(T)
	return json.Unmarshal(payload, data)
}

var oldRules = jsonv2.JoinOptions(
	jsonv1.DefaultOptionsV1(),
	jsonv1.ReportErrorsWithLegacySemantics(false), // it would read each payload twice
	jsonv1.StringifyWithLegacySemantics(false),    // it would take "NaN" for a number
	jsonv2.WithUnmarshalers(jsonv2.JoinUnmarshalers(
		jsonv2.UnmarshalFunc(func([]byte, *json.Number) error { return errNumber }),
		jsonv2.UnmarshalFunc(func(b []byte, t *time.Time) error { return t.UnmarshalJSON(b) }),
	)),
)

var errNumber = errors.New("only encoding/json knows its type Number")

// through leads the events of a registered type through its upcasters before they are
// decoded. An event of an unknown version waits; any other that cannot be upcast is dead.
func (r Route) through(reg *outbox.Registry) Route {
	if !reg.Has(r.eventType) {
		return r
	}
	decode := r.decode
	r.decode = func(e *outbox.Record, attempt int) (call, error) {
		up, err := reg.Upcast(e)
		switch {
		case errors.Is(err, outbox.ErrUnknownVersion):
			return nil, &unknownError{err}
		case err != nil:
			return nil, Permanent(err)
		}
		return decode(&up, attempt)
	}
	return r
}

// fewEvents are not worth a goroutine that decodes them.
const fewEvents = 16

// decodeAhead decodes the events of Apply routes on another goroutine until stop is called,
// so that their batch holds up other writers for less time. Upcasters and UnmarshalJSON are the
// program's code, so nothing waits for that goroutine, and its failures are dropped: the batch
// decodes each event that is not ready, and judges a failure as it does a handler's.
func (p page) decodeAhead() (stop func()) {
	if len(p) < fewEvents {
		return func() {}
	}
	slots := make([]slot, len(p))
	for i := range p {
		p[i].ahead = &slots[i]
	}
	var stopped atomic.Bool
	go func() {
		defer func() { _ = recover() }()
		for i := 0; i < len(p) && !stopped.Load(); i++ {
			if r, s := p[i].route, &slots[i]; r.exists() && !r.external && s.state.Load() == slotEmpty {
				s.call, _ = r.decode(p[i].Record, 1)
				s.state.CompareAndSwap(slotEmpty, slotReady)
			}
		}
	}()
	return func() { stopped.Store(true) }
}

// slot passes a call from decodeAhead to the batch, at most once.
type slot struct {
	state atomic.Int32
	call  call // nil: the event did not decode
}

const (
	slotEmpty = iota
	slotReady
	slotTaken
)

// handle calls the handler of an event.
func (it *item) handle(ctx context.Context, tx *store.Tx) error {
	if s := it.ahead; s != nil && s.state.Swap(slotTaken) == slotReady && s.call != nil {
		return s.call(ctx, tx)
	}
	call, err := it.route.decode(it.Record, it.attempts+1)
	if err != nil {
		return err
	}
	return call(ctx, tx)
}
