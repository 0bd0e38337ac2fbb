package admin

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

	"outlog/outbox"
)

// invalidCorrectionError is outbox.ErrInvalidEvent in an operator's words, without the fields of outbox.Event.
type invalidCorrectionError string

func (e invalidCorrectionError) Error() string { return "the corrected payload " + string(e) }

func (invalidCorrectionError) Unwrap() error { return outbox.ErrInvalidEvent }

// checkCorrection returns an error unless an event could have been appended with a payload.
func checkCorrection(event *outbox.Record, payload []byte) error {
	if err := event.CheckPayload(payload); err == nil {
		return nil
	}

	if limit := outbox.MaxEventBytes - len(event.RawHeaders); len(payload) > limit {
		return invalidCorrectionError(fmt.Sprintf("has %d bytes, and the limit for this event is %d", len(payload), limit))
	}
	if !utf8.Valid(payload) {
		return invalidCorrectionError("is not valid JSON: it is not UTF-8")
	}

	syntaxErr, ok := errors.AsType[*json.SyntaxError](json.Unmarshal(payload, new(json.RawMessage)))
	if !ok {
		return invalidCorrectionError("is not valid JSON")
	}
	line := 1 + bytes.Count(payload[:min(int(syntaxErr.Offset), len(payload))], []byte("\n"))
	return invalidCorrectionError(fmt.Sprintf("is not valid JSON: line %d: %v", line, syntaxErr))
}
