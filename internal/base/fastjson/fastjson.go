// Package fastjson decodes the payloads of events exactly as encoding/json does, but faster.
package fastjson

import (
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"time"
)

// Unmarshal does what json.Unmarshal does for a zero value, in less than half the time. It tries the
// Go project's newer decoder first, and falls back to encoding/json after any error. FuzzUnmarshal
// compares the results.
func Unmarshal[T any](payload []byte, data *T) error {
	if jsonv2.Unmarshal(payload, data, encodingJSONRules) == nil {
		return nil
	}
	*data = *new(T)
	return json.Unmarshal(payload, data)
}

var encodingJSONRules = jsonv2.JoinOptions(
	json.DefaultOptionsV1(),
	json.ReportErrorsWithLegacySemantics(false), // It would read each payload twice.
	json.StringifyWithLegacySemantics(false),    // It would accept "NaN" as a number.
	jsonv2.WithUnmarshalers(jsonv2.JoinUnmarshalers(
		jsonv2.UnmarshalFunc(func([]byte, *json.Number) error { return errNumber }),
		jsonv2.UnmarshalFunc(func(b []byte, t *time.Time) error { return t.UnmarshalJSON(b) }),
	)),
)

var errNumber = errors.New("only encoding/json knows its type Number")
