// Package hidden finds the values that encoding/json drops without an error.
package hidden

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"

	"outlog/internal/base/shape"
)

// Advice says what to do about a type that Find has returned.
func Advice(lost reflect.Type) string {
	if _, ambiguous := shape.Members(lost); len(ambiguous) > 0 {
		return fmt.Sprintf("several of its embedded structs have the field %s, so give each of them a json tag", ambiguous[0].Name)
	}
	return `export its fields, give it a MarshalJSON method, or tag the field with json:"-"`
}

// Find returns the type of a value that data has lost in its JSON encoding, or nil. That is a struct that is
// not zero, but was encoded as {} because it has no exported field, or because its embedded structs cancel out.
func Find(data any, encoded []byte) reflect.Type {
	if !bytes.Contains(encoded, []byte("{}")) {
		return nil
	}

	search := hiddenSearch{visited: map[visitedPointer]bool{}}
	return search.find(reflect.ValueOf(data), false)
}

// hiddenSearch visits the values that encoding/json has encoded.
type hiddenSearch struct {
	visited map[visitedPointer]bool // Embedded pointers may form a cycle that encoding/json does not follow.
}

type visitedPointer struct {
	address uintptr
	reflect.Type
}

// find returns the type of the first hidden value in v, or nil.
func (s hiddenSearch) find(v reflect.Value, isEmbedded bool) reflect.Type {
	if !v.IsValid() || v.IsZero() || encodesItself(v) {
		return nil
	}

	switch v.Kind() {
	case reflect.Pointer:
		pointer := visitedPointer{v.Pointer(), v.Type()}
		if s.visited[pointer] {
			return nil
		}
		s.visited[pointer] = true
		return s.find(v.Elem(), isEmbedded)
	case reflect.Interface:
		return s.find(v.Elem(), false)
	case reflect.Slice, reflect.Array, reflect.Map:
		return s.findInElements(v)
	case reflect.Struct:
		return s.findInStruct(v, isEmbedded)
	}
	return nil
}

func (s hiddenSearch) findInElements(v reflect.Value) reflect.Type {
	kind := v.Type().Elem().Kind()
	if isScalar := kind <= reflect.Complex128 || kind == reflect.String; isScalar {
		return nil
	}

	for _, element := range v.Seq2() {
		if hidden := s.find(element, false); hidden != nil {
			return hidden
		}
	}
	return nil
}

// findInStruct passes over the unexported fields of an embedded struct, such as a mutex, which gets no {} of its own.
func (s hiddenSearch) findInStruct(v reflect.Value, isEmbedded bool) reflect.Type {
	if !isEmbedded && cancelsOut(v) {
		return v.Type()
	}

	var hasExported, hasHiddenValue bool
	for field, value := range v.Fields() {
		switch {
		case field.Tag.Get("json") == "-":
			continue
		case field.Tag.Get("protogen") == "open.v1": // Such a message of protobuf hides only caches.
			hasExported = true
		case field.IsExported() || isEmbeddedStruct(field):
			hasExported = true
			if hidden := s.find(value, shape.IsEmbedded(field)); hidden != nil {
				return hidden
			}
		default:
			hasHiddenValue = hasHiddenValue || !value.IsZero()
		}
	}

	if hasHiddenValue && !hasExported && !isEmbedded {
		return v.Type()
	}
	return nil
}

// cancelsOut reports whether a struct is encoded as {}, although a field whose name is ambiguous has a value.
func cancelsOut(v reflect.Value) bool {
	hasValue := func(member shape.Member) bool {
		field, err := v.FieldByIndexErr(member.Index)
		if err != nil {
			return false // It is behind a nil pointer.
		}
		return !field.IsZero()
	}
	isWritten := func(member shape.Member) bool { return !member.IsOptional || hasValue(member) }

	encoded, ambiguous := shape.Members(v.Type())
	return slices.ContainsFunc(ambiguous, hasValue) && !slices.ContainsFunc(encoded, isWritten)
}

func isEmbeddedStruct(field reflect.StructField) bool {
	t := field.Type
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return field.Anonymous && t.Kind() == reflect.Struct
}

// encodesItself reports whether encoding/json calls a method of v. It calls that of a pointer only if v has an address.
func encodesItself(v reflect.Value) bool {
	return shape.EncodesItself(v.Type()) || (v.CanAddr() && shape.EncodesItself(reflect.PointerTo(v.Type())))
}
