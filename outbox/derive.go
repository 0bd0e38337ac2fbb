package outbox

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"hash/maphash"
	"maps"

	"github.com/oklog/ulid/v2"

	"outlog/internal/base/observe"
	"outlog/store"
)

// A consumer that appends events must not append them twice when its input is applied
// again, for example after a reset. So their ids are derived from the input: the same
// consumer, input and ordinal give the same id, and Append finds the event in the log.

// input is the event that a consumer is applying.
type input struct {
	*Record
	consumer string
	next     uint64 // ordinal
	given    map[eventKey][]ordinal
}

// eventKey is the key by which Append recognises an event that a handler appends again.
type eventKey struct {
	aggregateType, aggregateID, eventType string
	payload                               uint64 // its hash
}

var payloadSeed = maphash.MakeSeed()

// ordinal is the number of an event among those that the handler has appended.
type ordinal struct {
	n  uint64
	tx Execer // that the event was appended in, or found
}

type inputKey struct{}

// WithInput returns a context for one call of an event handler. consumer is the
// consumer's name, and r is the event being handled. Use the context on only one
// goroutine.
//
// The context gives defaults to the events that the handler appends. An event without an
// ID gets one that is derived from r. An event without a causation_id header gets the id
// of r in that header.
//
// For package consumer of this module.
func WithInput(ctx context.Context, consumer string, r *Record) context.Context {
	return context.WithValue(ctx, inputKey{}, &input{Record: r, consumer: consumer})
}

// inputOf returns what a consumer is applying under ctx, nil if nothing.
func inputOf(ctx context.Context) *input {
	in, _ := ctx.Value(inputKey{}).(*input)
	return in
}

// InHandler reports whether ctx is a handler's context, as returned by WithInput.
//
// For package node of this module.
func InHandler(ctx context.Context) bool { return inputOf(ctx) != nil }

// derivedID returns the id for an event. When a transaction is undone, because the handler
// or another writer failed, its events are appended again. They must get the same ids,
// which the handler's next call looks for. So an event takes the ordinal of an equal one
// that was undone, or else the next ordinal.
func (in *input) derivedID(ctx context.Context, tx Execer, e *Event) (string, error) {
	key := eventKey{e.AggregateType, e.AggregateID, e.Type, maphash.Bytes(payloadSeed, e.Payload)}
	given := in.given[key]
	at := len(given)
	for ; at > 0; at-- {
		if undone, err := in.undone(ctx, tx, given[at-1]); err != nil {
			return "", err
		} else if !undone {
			break
		}
	}
	if at == len(given) {
		given = append(given, ordinal{n: in.next})
		in.next++
	}
	given[at].tx = tx
	if in.given == nil {
		in.given = map[eventKey][]ordinal{}
	}
	in.given[key] = given
	return in.id(given[at]), nil
}

// undone reports whether the transaction of an ordinal's event was undone. For a transaction
// that is not the store's it looks for the event in the log.
func (in *input) undone(ctx context.Context, tx Execer, o ordinal) (is bool, err error) {
	if t, ok := o.tx.(*store.Tx); ok {
		return t.Undone(), nil
	}
	err = tx.QueryRowContext(ctx, `SELECT NOT EXISTS (SELECT 1 FROM outbox WHERE event_id = ?)`, in.id(o)).Scan(&is)
	return is, err
}

func (in *input) id(o ordinal) string { return DerivedID(in.consumer, in.Record, o.n) }

// DerivedID computes the id of an event that a handler appends without an ID. consumer is
// the consumer's name, and r is the event being handled. ordinal is 0 for the handler's
// first such event, 1 for the second, and so on.
//
// For package internal/admin of this module.
func DerivedID(consumer string, r *Record, ordinal uint64) string {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(consumer+"\x00"+r.EventID+"\x00"), ordinal))
	var u ulid.ULID
	_ = u.SetTime(ulid.Timestamp(r.CreatedAt)) // fails after the year 10889
	_ = u.SetEntropy(sum[:10])
	return u.String()
}

// These headers record why an event was appended.
const (
	// CausationID is the name of a header. Its value is the id of the event that caused
	// this event.
	CausationID = "causation_id"
	// CorrelationID is the name of a header. All events that result from the same request
	// or original event have the same value in it.
	CorrelationID = "correlation_id"
)

// headers are those of an event that is appended for the input, and the
// traceparent of the input itself, "" if it has none that can be read.
func (in *input) headers(given map[string]string) (h map[string]string, traceparent string) {
	h = map[string]string{CausationID: in.EventID, CorrelationID: in.EventID}
	own, _ := in.Headers() // damaged ones must not end the handler
	if id := own[CorrelationID]; id != "" {
		h[CorrelationID] = id
	}
	maps.Copy(h, given)
	return h, observe.FormatTraceparent(observe.ParseTraceparent(own[observe.TraceHeader]))
}
