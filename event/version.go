package event

import (
	"encoding/json"
	"fmt"
	"slices"

	"outlog/outbox"
)

// history is the versions that a definition knows. The last one is its own.
type history struct {
	schemas  []outbox.Schema
	registry *outbox.Registry
}

func newHistory(schemas ...outbox.Schema) *history {
	registry, err := outbox.NewRegistry(schemas...)
	if err != nil {
		panic("event: " + err.Error())
	}
	return &history{schemas: schemas, registry: registry}
}

func (h *history) version() int { return h.schemas[len(h.schemas)-1].Version }

// Upgrade returns the next version of an event type, whose payload is New.
//
//	var joinedV1 = event.Define[JoinedV1]("customer", "Joined")
//	var Joined = event.Upgrade(joinedV1, 2, splitName)
//
// Its events are stored with that version, by any program and without a registry. Its routes
// convert older events first, and let newer ones wait for a program that can read them. previous
// stays usable: it appends its own version, and its routes let the new one wait.
//
// upcast must be a pure function. If it fails, the event becomes a dead letter. A nil upcast says that
// the version only adds fields, so the routes of previous read it too:
//
//	var Joined = event.Upgrade[JoinedV2, JoinedV3](joinedV2, 3, nil)
//
// Upgrade panics unless version follows that of previous, which is 1 for a result of Define.
// So removing an old definition cannot renumber the others; see Type.AtVersion.
//
// An upcast that takes []byte gets the stored payload. Its result is always encoded as JSON. outlog does not check
// that a version with a nil upcast only adds fields.
//
// # Which events a route reads
//
// From version 2 on, an event has the header outlog_reader_version, which handlers do not see. It names the last
// version that had an upcaster, or that of AtVersion. A route reads a newer event if it knows that version. If you
// set a version by hand or with SQL, a route must know that very version. A route of a plain Define knows version
// 1, and so does consumer.Apply or consumer.Do with any decoded type, even a map.
//
// DoAny, a target, and a plain route for []byte or json.RawMessage get each event as it is stored. So do NATS
// clients, with the version in the header outlog-schema-version. Watermill subscribers get no version, so give a
// changed payload a new type for them.
//
// An event that waits for its version uses no attempt, but the commands list it as failing, and it counts towards
// Rate. A consumer that can read none of its events counts as stalled.
//
// # A renamed field
//
// Append records the JSON fields of each Go type. If that type later loses one field and gains another, an event
// with a value in the lost field waits, also if an upcaster drops that value. Dropping one field and adding an
// unrelated one looks the same, and needs an upcaster that returns its argument.
//
// The two changes may be in different releases. If a field is dropped first, the events wait only if the release
// that dropped it has never appended the type. If a field is added first, the events from before the addition
// wait, unless the added field is optional (omitempty or omitzero), or has another kind of JSON value than the
// lost one, such as a text instead of a number.
//
// A type that is renamed or moved is still compared, once the program has no definition with its former name. A
// definition counts if it is a package's variable, or if the node has a route of it or has appended it.
//
// outlog cannot notice a changed unit. Nor can it notice a rename in another service's events, in a mirror, in a
// struct without a name, or in a type that has not been appended since outlog began to record fields.
func Upgrade[Old, New any](previous Type[Old], version int, upcast func(Old) (New, error)) Type[New] {
	if previous.history == nil {
		previous = previous.AtVersion(1)
	}
	if last := previous.history.version(); version != last+1 {
		panic(fmt.Sprintf("event: version %d of %s cannot follow version %d; "+
			"if older definitions were removed, call AtVersion on the oldest that is left", version, previous.name, last))
	}

	schema := outbox.Schema{Type: previous.name, Version: version}
	if upcast != nil {
		schema.Upcast = payloadUpcaster(upcast)
	}

	next := Define[New](previous.aggregateType, previous.name)
	next.history = newHistory(append(slices.Clone(previous.history.schemas), schema)...)
	return next
}

// payloadUpcaster is like outbox.Upcaster, but a function of []byte gets the stored payload, as a route does.
// Its result is encoded like the data of Type.Event.
func payloadUpcaster[Old, New any](upcast func(Old) (New, error)) func([]byte) ([]byte, error) {
	fromBytes, wantsBytes := any(upcast).(func([]byte) (New, error))
	if !wantsBytes {
		return outbox.Upcaster(upcast)
	}

	return func(payload []byte) ([]byte, error) {
		data, err := fromBytes(slices.Clone(payload)) // Other consumers share the payload.
		if err != nil {
			return nil, err
		}
		return json.Marshal(data)
	}
}

// AtVersion returns a definition that has this version, and no predecessors. Its routes let older events
// wait, and the routes of older definitions let its events wait. Use it for the oldest definition that
// the log still needs. It panics if the version or the type's name is invalid.
func (t Type[T]) AtVersion(version int) Type[T] {
	t.history = newHistory(outbox.Schema{Type: t.name, Version: version})
	return t
}
