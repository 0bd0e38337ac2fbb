// Package utc converts the times of a report to UTC, so that its JSON does not depend on the
// machine's time zone. Texts and raw JSON, such as payloads and headers, keep their bytes.
package utc

import (
	"reflect"
	"time"
)

// Times returns a copy of a document in which each time.Time that encoding/json would write is in
// UTC. The document itself is not changed. It must have no cycles, and its structs must not embed
// pointers to unexported types with times.
func Times(document any) any {
	convert(reflect.ValueOf(&document).Elem())
	return document
}

// convert changes the times in v. It first copies what v refers to, because other goroutines may
// be reading that.
func convert(v reflect.Value) {
	if v.Kind() == reflect.Struct {
		convertStruct(v)
		return
	}
	if !mayHoldTime(v.Type()) || !v.CanSet() || v.IsZero() {
		return
	}

	switch v.Kind() {
	case reflect.Interface:
		v.Set(convertedCopy(v.Elem()))
	case reflect.Pointer:
		v.Set(convertedCopy(v.Elem()).Addr())
	case reflect.Array:
		convertElements(v)
	case reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		convertElements(v)
	case reflect.Map:
		converted := reflect.MakeMapWithSize(v.Type(), v.Len())
		for key, value := range v.Seq2() {
			converted.SetMapIndex(key, convertedCopy(value))
		}
		v.Set(converted)
	}
}

func convertStruct(v reflect.Value) {
	if v.Type() == reflect.TypeFor[time.Time]() {
		t := v.Addr().Interface().(*time.Time)
		*t = t.UTC()
		return
	}

	for i := range v.NumField() {
		field := v.Type().Field(i)
		isEncoded := (field.IsExported() || field.Anonymous) && field.Tag != `json:"-"`
		if isEncoded {
			convert(v.Field(i))
		}
	}
}

func convertElements(v reflect.Value) {
	for i := range v.Len() {
		convert(v.Index(i))
	}
}

func convertedCopy(v reflect.Value) reflect.Value {
	converted := reflect.New(v.Type()).Elem()
	converted.Set(v)
	convert(converted)
	return converted
}

// mayHoldTime reports whether a type is worth examining. Payloads and headers are not.
func mayHoldTime(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Struct, reflect.Interface:
		return true
	case reflect.Pointer, reflect.Array, reflect.Slice, reflect.Map:
		return mayHoldTime(t.Elem())
	}
	return false
}
