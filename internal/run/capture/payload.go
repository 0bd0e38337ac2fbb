package capture

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"fmt"
	"math"
	"slices"
	"strconv"
	"unicode/utf8"

	"outlog/internal/admin/capturestate"
	"outlog/outbox"
)

// rowImage holds the values of a row at one time. The zero value is a row that does not exist.
type rowImage struct {
	capturestate.Layout
	values []any
}

func (r rowImage) packedKey() []byte { return packAll(r.values[:r.KeyCount]) }

// value returns the value of a column, given the column's current name.
func (r rowImage) value(name string) any {
	if i := columnIndex(r.CurrentNames(), name); i >= 0 {
		return r.values[i]
	}
	return unknownValue{}
}

// decodeRow unpacks a row that was read from the table.
func (s *tableSchema) decodeRow(r packedRow) rowImage { return rowImage{s.Layout, unpack(r.values)} }

// rowChange is the content of one event.
type rowChange struct {
	kind, id       string
	before, after  rowImage
	changedColumns []string
}

// latestImage returns the row after the change, or the row's last values if it was deleted.
func (c *rowChange) latestImage() rowImage {
	if c.kind == kindDeleted {
		return c.before
	}
	return c.after
}

// keyImage returns only the key columns, under their current names. The stored names can differ,
// because a deleted row may be from before a rename.
func (r rowImage) keyImage() rowImage {
	key := r
	key.values = r.values[:r.KeyCount]
	key.Columns = slices.Clone(r.Columns[:r.KeyCount])
	for i, storedName := range key.Columns {
		key.Columns[i] = cmp.Or(r.CurrentNames()[i], storedName)
	}
	return key
}

// buildEvent returns the event for a row's change. The payload's fields "before" and "after" have
// only the key and liveColumns, the columns that are captured now. lookupJSON has the results of
// the user's lookup queries, or is nil.
func (s Spec) buildEvent(change *rowChange, liveColumns []string, lookupJSON []byte) outbox.Event {
	payload := []byte(`{"key":`)
	payload = change.latestImage().keyImage().appendJSON(payload, nil)
	payload = append(payload, `,"before":`...)
	payload = change.before.appendJSON(payload, liveColumns)
	payload = append(payload, `,"after":`...)
	payload = change.after.appendJSON(payload, liveColumns)

	payload = append(payload, `,"changed":[`...)
	for _, name := range change.changedColumns {
		payload = append(payload, quoteJSON(name)...)
		payload = append(payload, ',')
	}
	payload = closeJSON(payload, ']')

	if lookupJSON != nil {
		payload = append(payload, `,"lookup":`...)
		payload = append(payload, lookupJSON...)
	}

	return outbox.Event{
		AggregateType: s.Name(),
		AggregateID:   change.id,
		Type:          s.Name() + "." + change.kind,
		Payload:       append(payload, '}'),
	}
}

// appendJSON appends the row as a JSON object, or null if the row does not exist. The object has
// the key and the given columns, except for those whose value the copy never had. A renamed column
// is selected by its current name, but written under the name that it had in this row.
func (r rowImage) appendJSON(b []byte, columns []string) []byte {
	if r.values == nil {
		return append(b, "null"...)
	}

	b = append(b, '{')
	for i, value := range r.jsonValues() {
		_, isUnknown := r.values[i].(unknownValue)
		isKey := i < r.KeyCount
		if isKey || (!isUnknown && containsColumn(columns, r.CurrentNames()[i])) {
			b = appendMemberName(b, r.Columns[i])
			b = append(b, value...)
			b = append(b, ',')
		}
	}
	return closeJSON(b, '}')
}

// appendMemberName appends the name of a JSON object's member, and the colon after it.
func appendMemberName(b []byte, name string) []byte {
	b = append(b, quoteJSON(name)...)
	return append(b, ':')
}

// closeJSON ends a JSON object or array, and removes the comma after its last item.
func closeJSON(b []byte, bracket byte) []byte {
	return append(bytes.TrimSuffix(b, []byte(",")), bracket)
}

// maxRowBytes limits a row's JSON, so that key, before and after fit into one event.
const maxRowBytes = outbox.MaxEventBytes/3 - 16<<10

// jsonValues returns each value as JSON. To make the row fit into maxRowBytes, it replaces as many
// of the largest values as necessary by their digests (size and SHA-256).
func (r rowImage) jsonValues() [][]byte {
	values := make([][]byte, len(r.values))
	largestFirst := make([]int, len(r.values))
	size := 0
	for i, v := range r.values {
		values[i], largestFirst[i] = encodeJSON(v), i
		size += len(r.Columns[i]) + len(values[i]) + len(`"":,`)
	}
	if size <= maxRowBytes {
		return values
	}

	slices.SortStableFunc(largestFirst, func(a, b int) int { return cmp.Compare(len(values[b]), len(values[a])) })
	for _, i := range largestFirst {
		replacement := encodeJSON(replaceWithDigest(r.values[i]))
		savedBytes := len(values[i]) - len(replacement)
		if size > maxRowBytes && savedBytes > 0 {
			size -= savedBytes
			values[i] = replacement
		}
	}
	return values
}

// replaceWithDigest returns the digest of a text or a BLOB. It returns other values unchanged.
func replaceWithDigest(v any) any {
	switch v := v.(type) {
	case string:
		return digestOf([]byte(v))
	case []byte:
		return digestOf(v)
	}
	return v
}

// maxSafeInteger is the largest integer that is safe in parsers that read all numbers as float64.
const maxSafeInteger = 1<<53 - 1

// encodeJSON encodes an SQLite value so that every JSON parser reads it the same way.
func encodeJSON(v any) []byte {
	switch v := v.(type) {
	case int64:
		if v > maxSafeInteger || v < -maxSafeInteger {
			return quoteJSON(strconv.FormatInt(v, 10))
		}
		return strconv.AppendInt(nil, v, 10)
	case float64:
		switch {
		case math.IsInf(v, 1):
			return quoteJSON("Infinity")
		case math.IsInf(v, -1):
			return quoteJSON("-Infinity")
		}
		text, _ := json.Marshal(v) // Only NaN could fail, and SQLite has no NaN.
		return text
	case string:
		if len(v) > maxValueBytes || !utf8.ValidString(v) {
			return encodeJSON([]byte(v))
		}
		return quoteJSON(v)
	case []byte:
		if len(v) > maxValueBytes {
			return encodeJSON(digestOf(v))
		}
		return append(base64.StdEncoding.AppendEncode([]byte(`{"base64":"`), v), `"}`...)
	case digest:
		return fmt.Appendf(nil, `{"omitted":%d,"sha256":"%x"}`, v.size, v.sum)
	}
	return []byte("null")
}

func quoteJSON(s string) []byte {
	text, _ := jsontext.AppendQuote(nil, s) // it fails only for invalid UTF-8
	return text
}
