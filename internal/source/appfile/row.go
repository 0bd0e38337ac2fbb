package appfile

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"outlog/internal/source/intake"
	"outlog/outbox"
)

// scanRow converts one result of outboxTable.selectList to a Row. A value that cannot be part of an
// event is not an error, but sets Row.Invalid.
func scanRow(scan func(...any) error) (r intake.Row, err error) {
	var eventID, aggregateType, aggregateID, kind, payload, createdAt, headers, contentType, version, tooLarge any
	err = scan(&r.Number, &eventID, &aggregateType, &aggregateID, &kind, &payload,
		&createdAt, &headers, &contentType, &version, &tooLarge)
	if err != nil {
		return r, err
	}

	// An ORM may insert the SQL of the column's default as text. Such a row has no key.
	if key := text(eventID); !strings.Contains(key, "randomblob(") {
		r.Key, r.KeyText = key, idText(eventID)
	}

	r.IDTime, r.CreatedAt = idTime(createdAt), instant(createdAt)
	if r.CreatedAt.IsZero() && text(createdAt) != "" {
		r.Remark = "its created_at is in no known format, so the event has no occurred_at; " +
			"write it like 2026-03-04T05:06:07Z"
	}

	r.Event = outbox.Event{
		AggregateType: text(aggregateType),
		AggregateID:   wholeNumber(idText(aggregateID)),
		Type:          text(kind),
		ContentType:   text(contentType),
		Payload:       []byte(text(payload)),
	}

	switch {
	case tooLarge != nil:
		r.Invalid = fmt.Sprintf("%s bytes, the limit is %d", text(tooLarge), outbox.MaxEventBytes)
	case payload == nil:
		r.Invalid = "the payload is NULL; for an event without one write {}"
	case text(version) != "":
		if r.Event.SchemaVersion, err = strconv.Atoi(wholeNumber(text(version))); err != nil {
			r.Invalid = "schema_version is not a whole number"
		}
	}
	if r.Event.Headers, err = parseHeaders(text(headers)); err != nil {
		r.Invalid = cmp.Or(r.Invalid, err.Error())
	}
	return r, nil
}

// idText returns an id as text. Bytes that are not printable, such as a UUID in a BLOB, are written
// in hexadecimal.
func idText(v any) string {
	if b, ok := v.([]byte); ok && (!utf8.Valid(b) || bytes.ContainsFunc(b, unicode.IsControl)) {
		return hex.EncodeToString(b)
	}
	return text(v)
}

// asText returns an SQLite value as text, and NULL as "". It formats 5.0 as "5", because some
// drivers bind every number as REAL.
func text(v any) string {
	switch v := v.(type) {
	case nil:
		return ""
	case string:
		return v
	case []byte:
		return string(v)
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	}
	return fmt.Sprint(v)
}

var realNumber = regexp.MustCompile(`^-?[0-9]+\.0$`)

// trimZeroFraction turns "5.0" into "5". A TEXT column stores an integer that way if the driver has
// bound it as REAL.
func wholeNumber(s string) string {
	if realNumber.MatchString(s) {
		return s[:len(s)-2]
	}
	return s
}

// parseHeaders reads a JSON object. A value that is not a string is kept as its JSON
// text, with all digits of its numbers.
func parseHeaders(s string) (map[string]string, error) {
	s = strings.TrimSpace(s)
	if s == "" || s == "[]" { // PHP writes an empty map as a list.
		return nil, nil
	}

	var values map[string]json.RawMessage
	if err := json.Unmarshal([]byte(s), &values); err != nil {
		return nil, errors.New("headers are not a JSON object")
	}

	headers := make(map[string]string, len(values))
	for name, v := range values {
		var value string
		isString := v[0] == '"' && json.Unmarshal(v, &value) == nil
		if !isString {
			value = string(v)
		}
		headers[name] = value
	}
	return headers, nil
}
