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
