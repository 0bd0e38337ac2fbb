package outbox

import (
	"encoding/json"
	"reflect"
	"slices"

	"outlog/internal/base/ownheader"
	"outlog/internal/base/shape"
)

// This file compares a handler's event with one that another release may have written. It compares only the fields
// and headers that both know.

// likeness says how a new event relates to an unequal one from before this start.
type likeness int

const (
	otherFact likeness = iota
	sameFact
	unclear // The new event is refused.
)

// decodedEvent is an event in the form in which it is compared.
type decodedEvent struct {
	headers map[string]string
	payload any         // the text of a payload that is no JSON
	shape   shape.Shape // of the type that has appended it; nil if that is unknown
}

func decodeEvent(r *Record) decodedEvent {
	event := decodedEvent{headers: comparedHeaders(r), payload: string(r.Payload)}
	if json.Valid(r.Payload) {
		event.payload = nil
		_ = decodeExact(r.Payload, &event.payload) // It is valid.
	}
	return event
}

// shapeChange says what the fields mean that an earlier event's type did not have.
type shapeChange int

const (
	fieldsAdded      shapeChange = iota // The type has only gained or only lost fields, so they do not count.
	fieldsReplaced                      // They may have replaced the lost fields, and no upcaster says how.
	fieldsConverted                     // An upcaster has filled them from the lost fields.
	fieldsHalfFilled                    // The same, but it may have left some empty because it cannot know them.
)

func (c shapeChange) isConverted() bool { return c == fieldsConverted || c == fieldsHalfFilled }

// changeBetween classifies the change from an earlier event's type to the current one. upcast is the event in the
// current version, or nil if it has not been converted.
func changeBetween(stored decodedEvent, upcast *decodedEvent, current shape.Shape) shapeChange {
	if upcast != nil && (stored.shape == nil || current == nil) {
		return fieldsHalfFilled
	}

	lost, gained := stored.shape.Without(current), current.Without(stored.shape)
	if len(lost) == 0 || len(gained) == 0 {
		return fieldsAdded
	}
	if upcast == nil {
		return fieldsReplaced
	}

	// An empty field that the type has lost explains one that is empty after the upcast.
	emptyLost := slices.DeleteFunc(lost, func(field shape.Path) bool { return field.HasValueIn(stored.payload) })
	emptyGained := slices.DeleteFunc(gained, func(field shape.Path) bool { return field.HasValueIn(upcast.payload) })
	if len(emptyGained) > len(emptyLost) {
		return fieldsHalfFilled
	}
	return fieldsConverted
}

// compareEvents returns the likeness of a new event to an earlier one, whose type has changed in the given way.
func compareEvents(old, current decodedEvent, change shapeChange) likeness {
	for name, value := range old.headers {
		if other, isShared := current.headers[name]; isShared && other != value {
			return otherFact
		}
	}
	_, oldSupersedes := old.headers[ownheader.Supersedes]
	if _, supersedes := current.headers[ownheader.Supersedes]; supersedes != oldSupersedes {
		return otherFact
	}

	diff := payloadDiff{change: change}
	diff.compare(old.payload, current.payload, old.shape, current.shape)
	switch {
	case diff.hasOtherValue, diff.addsKey && diff.dropsKey && !diff.dropsField:
		return otherFact
	case diff.addsKey, diff.dropsKey, diff.fillsEmptyField, change == fieldsReplaced:
		return unclear
	}
	return sameFact
}

// payloadDiff collects the ways in which a new payload differs from an old one.
type payloadDiff struct {
	change shapeChange

	hasOtherValue     bool // in a field that both know
	addsKey, dropsKey bool // Only one payload has the key, and no type shows whether it could have had it.
	dropsField        bool // A dropped key is none that the current struct could write, so it may be renamed.
	fillsEmptyField   bool // The upcaster may not have known its value.
}

func (d *payloadDiff) compare(old, current any, oldShape, currentShape shape.Shape) {
	oldObject, wasObject := old.(map[string]any)
	object, isObject := current.(map[string]any)
	oldList, wasList := old.([]any)
	list, isList := current.([]any)

	switch {
	case wasObject && isObject:
		d.compareObjects(oldObject, object, oldShape, currentShape)
	case wasList && isList && len(oldList) == len(list):
		for i := range list {
			d.compare(oldList[i], list[i], oldShape, currentShape)
		}
	case !reflect.DeepEqual(old, current):
		d.hasOtherValue = true
	}
}

func (d *payloadDiff) compareObjects(old, current map[string]any, oldShape, currentShape shape.Shape) {
	for key, value := range current {
		oldValue, wasSet := old[key]
		switch {
		case d.change.isConverted() && !oldShape.Has(key):
			d.compareConverted(oldValue, value, currentShape.Below(key))
		case isInOneStruct(key, oldShape, currentShape):
			continue
		case wasSet:
			d.compare(oldValue, value, oldShape.Below(key), currentShape.Below(key))
		case oldShape.Has(key):
			d.compareOmitted(value, currentShape[key])
		default:
			d.addsKey = true
		}
	}

	for key, oldValue := range old {
		_, isSet := current[key]
		switch {
		case isSet:
			continue
		case d.change.isConverted() && !oldShape.Has(key):
			d.compareConverted(oldValue, nil, nil)
		case isInOneStruct(key, oldShape, currentShape):
			continue
		case currentShape.Has(key):
			d.compareOmitted(oldValue, oldShape[key])
		default:
			d.dropsKey = true
			d.dropsField = d.dropsField || currentShape.IsStruct()
		}
	}
}

func isInOneStruct(key string, a, b shape.Shape) bool {
	return a.IsStruct() && b.IsStruct() && a.Has(key) != b.Has(key)
}

// compareConverted compares a field that an upcaster has added. Either value is nil if it is missing.
func (d *payloadDiff) compareConverted(old, current any, currentShape shape.Shape) {
	_, wasObject := old.(map[string]any)
	_, isObject := current.(map[string]any)

	switch {
	case wasObject && isObject:
		d.compare(old, current, nil, currentShape)
	case shape.IsEmpty(old) && shape.IsEmpty(current):
		return
	case shape.IsEmpty(old) && d.change == fieldsHalfFilled:
		d.fillsEmptyField = true
	default:
		d.compare(old, current, nil, currentShape)
	}
}

// compareOmitted compares the value of a field with a payload that omits it, although its type has that field.
func (d *payloadDiff) compareOmitted(value any, field shape.Field) {
	// A release may have added or removed omitempty. An empty value despite that tag is a pointer that was set.
	if !shape.IsEmpty(value) || field.IsOptional {
		d.hasOtherValue = true
	}
}
