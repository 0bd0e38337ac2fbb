package outbox

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	"outlog/internal/base/shape"
	"outlog/store"
)

// If the Go type that has appended an event has since lost one field and gained another, its routes would read a
// stored value as zero. Such an event waits like one of an unknown version.
//
// The type is recognised by its name. If the program no longer has a recorded name, the type was renamed or moved, so
// its fields are compared with those of any reader. Otherwise a reader with another name has chosen its own fields.

// recordedFields describes the Go types that have appended a kind of payload. It has only texts, so that a Record stays
// a plain value that tests can compare.
type recordedFields struct {
	shapes    string // a line for each shape of a named type: the name, a tab, and the fields
	goneNames string // those that the program no longer has, separated by tabs
}

// namedShapes is the part of recordedFields that depends only on the table.
type namedShapes struct {
	shapes string
	names  []string
}

// namedShapesOf orders the shapes by when their use last began, so that a rollback counts like a later release.
func namedShapesOf(rows []shapeRow) (named namedShapes) {
	byLastStart := func(a, b shapeRow) int { return cmp.Compare(a.resumedAfter, b.resumedAfter) }
	for _, row := range slices.SortedStableFunc(slices.Values(rows), byLastStart) {
		if row.goType == "" {
			continue
		}
		named.shapes += row.goType + "\t" + row.fields + "\n"
		if !slices.Contains(named.names, row.goType) {
			named.names = append(named.names, row.goType)
		}
	}
	return named
}

// fieldsOf returns the recorded fields for an event. used is nil without a Log.
func (t *shapeTable) fieldsOf(event *Record, used *usedTypes) recordedFields {
	named := t.named[event.payloadKind()]

	var gone []string
	for _, name := range named.names {
		if !used.isInProgram(shape.Definition{EventType: event.Type, TypeName: name}) {
			gone = append(gone, name)
		}
	}
	return recordedFields{shapes: named.shapes, goneNames: strings.Join(gone, "\t")}
}

// usedTypes has a shape.Definition for each Go type that a Log has appended, or that one of its routes reads.
type usedTypes struct{ definitions sync.Map }

func (u *usedTypes) add(eventType string, goType reflect.Type) {
	u.definitions.Store(shape.Definition{EventType: eventType, TypeName: shape.TypeName(goType)}, true)
}

// isInProgram reports whether the running release has a definition. If u is nil, any of the process counts.
func (u *usedTypes) isInProgram(definition shape.Definition) bool {
	isMade, isInPackage := definition.Lookup()
	if u == nil || isInPackage {
		return isMade
	}
	_, isUsed := u.definitions.Load(definition)
	return isUsed
}

// RecordPayloadType notes the Go type into which a route decodes an event type.
func (l *Engine) RecordPayloadType(eventType string, goType reflect.Type) {
	l.recorder.used.add(eventType, goType)
}

// CheckFields returns ErrUnknownVersion if decoding an event as goType would lose a value to a renamed field. converted
// is the result of Convert. tx may be nil.
func (l *Engine) CheckFields(ctx context.Context, tx *store.Tx, stored, converted *Record, goType reflect.Type) error {
	if l.shapes == nil || shape.Decoded(goType) == nil {
		return nil
	}

	var q store.Querier = l.reader.DB
	if tx != nil {
		q = tx
	}
	table, err := l.shapes.tableFor(ctx, q, stored.Position)
	if err != nil {
		return err
	}
	return table.fieldsOf(stored, &l.recorder.used).check(stored, converted, goType)
}

// check is Engine.CheckFields for known fields.
func (f recordedFields) check(stored, converted *Record, goType reflect.Type) error {
	renames := f.renamesIn(goType)
	if len(renames) == 0 {
		return nil
	}

	var payload, upcast any
	_ = json.Unmarshal(stored.Payload, &payload) // The route reports invalid JSON.
	isUpcast := !bytes.Equal(stored.Payload, converted.Payload)
	if isUpcast {
		_ = json.Unmarshal(converted.Payload, &upcast)
	}

	for _, rename := range renames {
		// An upcaster declares the change. But it also gets the events that have the new field already.
		if isUpcast && rename.Gained.HasValueIn(payload) && !rename.Gained.HasValueIn(upcast) {
			return fmt.Errorf("%w: %s was stored with the field %q, which its upcaster drops; convert it from a type that has both %q and %[3]q",
				ErrUnknownVersion, stored.Type, rename.Gained, rename.Lost)
		}
		if !isUpcast && rename.Affects(payload) {
			return fmt.Errorf("%w: %s was stored with the field %q, but %s now has %q; "+
				"convert it with event.Upgrade, from a type that has both fields, or if they are unrelated, "+
				"with func(old %[4]s) (%[4]s, error) { return old, nil }",
				ErrUnknownVersion, stored.Type, rename.Lost, shape.ShortName(goType), rename.Gained)
		}
	}
	return nil
}

// renameCache has the results of renamesIn, by renameKey.
var renameCache sync.Map

type renameKey struct {
	fields recordedFields
	goType reflect.Type
}

// renamesIn returns the possible renames in a Go type since it was recorded.
func (f recordedFields) renamesIn(goType reflect.Type) []shape.Rename {
	if f.shapes == "" {
		return nil
	}
	if cached, isCached := renameCache.Load(renameKey{f, goType}); isCached {
		return cached.([]shape.Rename)
	}

	var recorded []shape.Shape
	comparedNames := append(strings.Split(f.goneNames, "\t"), shape.TypeName(goType))
	for line := range strings.Lines(f.shapes) {
		if name, fields, _ := strings.Cut(line, "\t"); slices.Contains(comparedNames, name) {
			recorded = append(recorded, decodeShape(fields))
		}
	}
	renames := shape.Decoded(goType).Renames(recorded)
	renameCache.Store(renameKey{f, goType}, renames)
	return renames
}
