package outbox

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"sync"

	"outlog/internal/base/shape"
	"outlog/store"
)

// If the Go type that has appended an event has since lost one field and gained another, its routes would read a
// stored value as zero. Such an event waits like one of an unknown version.

// recordedFields has a line for each shape with which a named Go type has appended a kind of payload, oldest first:
// the name, a tab, and the fields. It is a text, so that a Record stays a plain value that tests can compare.
type recordedFields string

func (f recordedFields) with(goType string, fields []byte) recordedFields {
	return f + recordedFields(goType+"\t"+string(fields)+"\n")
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
	if len(renames) == 0 || !bytes.Equal(stored.Payload, converted.Payload) { // An upcaster declares the change.
		return nil
	}

	var payload any
	_ = json.Unmarshal(stored.Payload, &payload) // The route reports invalid JSON.
	for _, rename := range renames {
		if rename.Affects(payload) {
			return fmt.Errorf("%w: %s was stored with the field %q, but %s now has %q; "+
				"convert it with event.Upgrade, from a type that has both fields",
				ErrUnknownVersion, stored.Type, rename.Lost, goTypeName(goType), rename.Gained)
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
			recorded = append(recorded, decodeShape([]byte(fields)))
		}
	}
	renames := shape.Decoded(goType).Renames(recorded)
	renameCache.Store(renameKey{f, goType}, renames)
	return renames
}
