package outbox

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"math/big"
	"reflect"
	"strconv"
	"strings"
)

// decodeExact is like json.Unmarshal, but never rounds a number that it decodes into an interface
// value. Such a number becomes a float64 if that is exact, and a json.Number otherwise.
func decodeExact(payload []byte, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(payload))
	decoder.UseNumber()
	if err := decoder.Decode(into); err != nil {
		return err
	}
	if _, err := decoder.Token(); err != io.EOF {
		return errors.New("unexpected data after the JSON value")
	}

	numbersToFloats(reflect.ValueOf(into))
	return nil
}

// numbersToFloats walks a decoded value, and replaces each json.Number in an interface value with a
// float64, if that is exact. It skips values that have their own UnmarshalJSON method.
func numbersToFloats(v reflect.Value) {
	if v.CanAddr() && v.Addr().CanInterface() {
		if _, isUnmarshaler := v.Addr().Interface().(json.Unmarshaler); isUnmarshaler {
			return
		}
	}

	switch v.Kind() {
	case reflect.Pointer:
		numbersToFloats(v.Elem())

	case reflect.Interface:
		number, isNumber := v.Interface().(json.Number)
		if !isNumber {
			numbersToFloats(v.Elem())
			return
		}
		float, err := number.Float64()
		if err != nil {
			return // The number is out of range.
		}
		if isExact(number, float) {
			v.Set(reflect.ValueOf(float))
		}

	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Type().Field(i); field.IsExported() || field.Anonymous {
				numbersToFloats(v.Field(i))
			}
		}

	case reflect.Map:
		if isScalar(v.Type().Elem()) {
			return
		}
		for _, key := range v.MapKeys() {
			// A map's elements are not addressable, so convert a copy and store it.
			value := reflect.New(v.Type().Elem()).Elem()
			value.Set(v.MapIndex(key))
			numbersToFloats(value)
			v.SetMapIndex(key, value)
		}

	case reflect.Slice, reflect.Array:
		if isScalar(v.Type().Elem()) {
			return
		}
		for i := range v.Len() {
			numbersToFloats(v.Index(i))
		}
	}
}

// isScalar reports whether t is a boolean, numeric or string type.
func isScalar(t reflect.Type) bool {
	return t.Kind() <= reflect.Complex128 || t.Kind() == reflect.String
}

// isExact reports whether encoding float as JSON gives a number with the same value as number.
func isExact(number json.Number, float float64) bool {
	// A tiny number such as 1e-999999 also becomes 0. Check only its mantissa, because big.Rat
	// would need a million digits for it.
	if float == 0 {
		mantissa, _, _ := strings.Cut(strings.ToLower(string(number)), "e")
		return !strings.ContainsAny(mantissa, "123456789")
	}

	original, ok := new(big.Rat).SetString(string(number))
	roundTripped, _ := new(big.Rat).SetString(strconv.FormatFloat(float, 'e', -1, 64))
	return ok && original.Cmp(roundTripped) == 0
}
