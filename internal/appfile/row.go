package appfile

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"outlog/internal/intake"
	"outlog/outbox"
)

// scanRow makes a row of what a table's columns select.
func scanRow(scan func(...any) error) (r intake.Row, err error) {
	var eventID, aggregateType, aggregateID, kind, payload, length, createdAt, headers, contentType, version any
	err = scan(&r.Number, &eventID, &aggregateType, &aggregateID, &kind, &payload, &length, &createdAt, &headers, &contentType, &version)
	if err != nil {
		return r, err
	}
	r.CreatedAt = instant(createdAt)
	r.Event = outbox.Event{AggregateType: text(aggregateType), AggregateID: wholeNumber(text(aggregateID)), Type: text(kind),
		ContentType: text(contentType), Payload: []byte(text(payload))}
	r.Key = text(eventID)
	if r.Key == "" || strings.Contains(r.Key, "randomblob(") { // an ORM wrote NULL, or the text of the default
		r.Key = contentKey(&r)
	}
	switch {
	case payload == nil && length != nil:
		r.Invalid = fmt.Sprintf("the payload is %s long, the limit is %d bytes", text(length), outbox.MaxEventBytes)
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

// text returns a value of SQLite as text, "" for NULL. Some drivers bind every number
// as REAL, so 5 may arrive as 5.0.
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

// wholeNumber takes the .0 from a number that a driver bound as REAL and a TEXT column
// turned into text.
func wholeNumber(s string) string {
	if realNumber.MatchString(s) {
		return s[:len(s)-2]
	}
	return s
}

// contentKey identifies a row that has no event_id by its whole content.
func contentKey(r *intake.Row) string {
	b, _ := json.Marshal([]any{r.Number, r.CreatedAt, r.Event.AggregateType, r.Event.AggregateID, r.Event.Type, r.Event.Payload}) // strings, bytes and times
	sum := sha256.Sum256(b)
	return contentKeyPrefix + hex.EncodeToString(sum[:16])
}

const contentKeyPrefix = "row-"

func isContentKey(key string) bool { return strings.HasPrefix(key, contentKeyPrefix) }

// parseHeaders reads a JSON object. A value that is not a string is kept as its JSON
// text, with all digits of its numbers.
func parseHeaders(s string) (map[string]string, error) {
	if s == "" {
		return nil, nil
	}
	var values map[string]json.RawMessage
	if err := json.Unmarshal([]byte(s), &values); err != nil {
		return nil, fmt.Errorf("headers are not a JSON object")
	}
	headers := make(map[string]string, len(values))
	for name, v := range values {
		var value string
		if v[0] != '"' || json.Unmarshal(v, &value) != nil {
			value = string(v)
		}
		headers[name] = value
	}
	return headers, nil
}

// layouts are how programs write a time into SQLite. Without a zone it is UTC, as that
// of CURRENT_TIMESTAMP.
var layouts = []string{"2006-01-02 15:04:05", time.RFC3339, "2006-01-02 15:04:05Z07:00", "2006-01-02T15:04:05", "2006-01-02 15:04:05 -07:00", "2006-01-02 15:04", "2006-01-02"}

// instant parses a time in any common format. It returns the zero time if it cannot.
func instant(v any) time.Time {
	switch v := v.(type) {
	case int64:
		return epoch(float64(v))
	case float64:
		return epoch(v)
	case string:
		for _, l := range layouts {
			if t, err := time.Parse(l, v); err == nil { // fractions of a second are accepted everywhere
				return t.UTC()
			}
		}
		if n, err := strconv.ParseFloat(v, 64); err == nil {
			return epoch(n)
		}
	}
	return time.Time{}
}

// epoch reads seconds, milliseconds or microseconds since 1970, told apart by their
// size: each is between 1973 and 5138.
func epoch(n float64) time.Time {
	switch {
	case n >= 1e8 && n < 1e11:
		return time.UnixMicro(int64(n * 1e6)).UTC()
	case n >= 1e11 && n < 1e14:
		return time.UnixMicro(int64(n * 1e3)).UTC()
	case n >= 1e14 && n < 1e17:
		return time.UnixMicro(int64(n)).UTC()
	}
	return time.Time{}
}
