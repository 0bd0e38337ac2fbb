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

	"outlog/internal/run/intake"
	"outlog/outbox"
)

// scanRow converts one result of outboxTable.selectList to a Row. A value that cannot be part of an
// event is not an error, but sets Row.Invalid.
func scanRow(scan func(...any) error) (row intake.Row, err error) {
	var eventID, aggregateType, aggregateID, eventType, payload any
	var createdAt, headers, contentType, version, oversizeReport any
	err = scan(&row.Number, &eventID, &aggregateType, &aggregateID, &eventType, &payload,
		&createdAt, &headers, &contentType, &version, &oversizeReport)
	if err != nil {
		return row, err
	}

	// An ORM may insert the SQL of the column's default as text, which is the same in every row. Such
	// a row is treated as having no event_id.
	if key := asText(eventID); !strings.Contains(key, "randomblob(") {
		row.Key, row.KeyText = key, idText(eventID)
	}

	// IDTime becomes part of the event's id, so it is parsed with a set of formats that never grows.
	row.IDTime = parseIDTime(createdAt)
	if row.CreatedAt = row.IDTime; row.CreatedAt.IsZero() {
		row.CreatedAt = parseTime(createdAt)
	}
	if row.CreatedAt.IsZero() && asText(createdAt) != "" {
		row.Remark = "its created_at is in no known format, so the event has no occurred_at; " +
			"write it like 2026-03-04T05:06:07Z"
	}

	row.Event = outbox.Event{
		AggregateType: asText(aggregateType),
		AggregateID:   trimZeroFraction(idText(aggregateID)),
		Type:          asText(eventType),
		ContentType:   asText(contentType),
		Payload:       []byte(asText(payload)),
	}

	switch {
	case oversizeReport != nil:
		row.Invalid = asText(oversizeReport)
	case payload == nil:
		row.Invalid = "the payload is NULL; for an event without one write {}"
	case asText(version) != "":
		if row.Event.SchemaVersion, err = strconv.Atoi(trimZeroFraction(asText(version))); err != nil {
			row.Invalid = "schema_version is not a whole number"
		}
	}
	if row.Event.Headers, err = parseHeaders(asText(headers)); err != nil {
		row.Invalid = cmp.Or(row.Invalid, err.Error())
	}
	return row, nil
}

// idText returns an id as text. Bytes that are not printable, such as a UUID in a BLOB, are written
// in hexadecimal.
func idText(v any) string {
	if b, ok := v.([]byte); ok && (!utf8.Valid(b) || bytes.ContainsFunc(b, unicode.IsControl)) {
		return hex.EncodeToString(b)
	}
	return asText(v)
}

// asText returns an SQLite value as text, and NULL as "". It formats 5.0 as "5", because some
// drivers bind every number as REAL.
func asText(v any) string {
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

var integerAsReal = regexp.MustCompile(`^-?[0-9]+\.0$`)

// trimZeroFraction turns "5.0" into "5". A TEXT column stores an integer that way if the driver has
// bound it as REAL.
func trimZeroFraction(s string) string {
	if strings.HasSuffix(s, ".0") && integerAsReal.MatchString(s) {
		return s[:len(s)-2]
	}
	return s
}

// parseHeaders reads a JSON object. A value that is not a string is kept as its JSON
// text, with all digits of its numbers.
func parseHeaders(text string) (map[string]string, error) {
	text = strings.TrimSpace(text)
	if text == "" || text == "[]" { // PHP writes an empty map as a list.
		return nil, nil
	}

	var values map[string]json.RawMessage
	if err := json.Unmarshal([]byte(text), &values); err != nil {
		return nil, errors.New("headers are not a JSON object")
	}

	headers := make(map[string]string, len(values))
	for name, raw := range values {
		var value string
		isString := raw[0] == '"' && json.Unmarshal(raw, &value) == nil
		if !isString {
			value = string(raw)
		}
		headers[name] = value
	}
	return headers, normalizeTimeHeaders(headers)
}
