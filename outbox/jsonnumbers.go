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

// decodeExact is json.Unmarshal, except that a number in an any (of a map, for example) is a
// json.Number if a float64 would change its value.
func decodeExact(payload []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(payload))
	d.UseNumber()
	if err := d.Decode(into); err != nil {
		return err
	}
	if _, err := d.Token(); err != io.EOF {
		return errors.New("more follows the JSON value")
	}
	numbersToFloats(reflect.ValueOf(into))
	return nil
}

// numbersToFloats replaces json.Numbers in interfaces by float64, if that does not change their value.
func numbersToFloats(v reflect.Value) {
	if v.CanAddr() && v.Addr().CanInterface() {
		if _, own := v.Addr().Interface().(json.Unmarshaler); own { // it has decoded itself
			return
		}
	}
	switch v.Kind() {
	case reflect.Pointer:
		numbersToFloats(v.Elem())
	case reflect.Interface:
		if n, ok := v.Interface().(json.Number); !ok {
			numbersToFloats(v.Elem())
		} else if f, err := n.Float64(); err == nil && isExact(n, f) {
			v.Set(reflect.ValueOf(f))
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); f.IsExported() || f.Anonymous {
				numbersToFloats(v.Field(i))
			}
		}
	case reflect.Map:
		if isScalar(v.Type().Elem()) {
			return
		}
		for _, key := range v.MapKeys() {
			value := reflect.New(v.Type().Elem()).Elem() // what is in a map cannot be set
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

// isScalar reports whether values of a type hold no others.
func isScalar(t reflect.Type) bool {
	return t.Kind() <= reflect.Complex128 || t.Kind() == reflect.String
}

// isExact reports whether f, written again, has the value of the JSON number n.
func isExact(n json.Number, f float64) bool {
	if f == 0 { // also of 1e-999999, for which big.Rat would need a number of a million digits
		mantissa, _, _ := strings.Cut(strings.ToLower(string(n)), "e")
		return !strings.ContainsAny(mantissa, "123456789")
	}
	before, ok := new(big.Rat).SetString(string(n))
	after, _ := new(big.Rat).SetString(strconv.FormatFloat(f, 'e', -1, 64))
	return ok && before.Cmp(after) == 0
}
