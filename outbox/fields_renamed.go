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

// recordedFields has a line for each shape with which a named Go type has appended a kind of payload: the name, a tab,
// and the fields. It is a text, so that a Record stays a plain value that tests can compare.
type recordedFields string

// recordedFieldsOf orders the shapes by when their use last began, so that a rollback counts like a later release.
func recordedFieldsOf(rows []shapeRow) (recorded recordedFields) {
	byLastStart := func(a, b shapeRow) int { return cmp.Compare(a.resumedAfter, b.resumedAfter) }
	for _, row := range slices.SortedStableFunc(slices.Values(rows), byLastStart) {
		if row.goType != "" {
			recorded += recordedFields(row.goType + "\t" + row.fields + "\n")
		}
	}
	return recorded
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
	return table.named[stored.payloadKind()].check(stored, converted, goType)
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
				ErrUnknownVersion, stored.Type, rename.Lost, shortName(goType), rename.Gained)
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
	if f == "" {
		return nil
	}
	if cached, isCached := renameCache.Load(renameKey{f, goType}); isCached {
		return cached.([]shape.Rename)
	}

	var recorded []shape.Shape
	for line := range strings.Lines(string(f)) {
		if name, fields, _ := strings.Cut(line, "\t"); name == goTypeName(goType) {
			recorded = append(recorded, decodeShape(fields))
		}
	}
	renames := shape.Decoded(goType).Renames(recorded)
	renameCache.Store(renameKey{f, goType}, renames)
	return renames
}
