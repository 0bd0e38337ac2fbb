package capture

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"outlog/internal/source/capturestate"
	"outlog/outbox"
)

// rowImage holds the values of a row at one time. The zero value is a row that does not exist.
type rowImage struct {
	capturestate.Layout
	values []any
}

func (r rowImage) packedKey() []byte { return packAll(r.values[:r.KeyCount]) }

func (r rowImage) packedValues() []byte { return packAll(r.values) }

// value returns the value of a column, given the column's current name.
func (r rowImage) value(name string) any {
	if i := columnIndex(r.CurrentNames(), name); i >= 0 {
		return r.values[i]
	}
	return unknownValue{}
}

// decodeRow unpacks a row of the table. Each dropped column gets its value from the before image.
func (s *tableSchema) decodeRow(r packedRow, before rowImage) rowImage {
	image := rowImage{s.Layout, unpack(r.values)}
	for _, name := range s.droppedColumns {
		image.values[columnIndex(s.Columns, name)] = before.value(name)
	}
	return image
}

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

// buildEvent returns the event of a change. Besides the key, its rows have only the columns that are
// captured now, because they may be from a time when others were. lookup is JSON, or nil.
func (s Spec) buildEvent(c *rowChange, columns []string, lookup []byte) outbox.Event {
	key := c.latestImage()
	key.values, key.Columns = key.values[:key.KeyCount], slices.Clone(key.Columns[:key.KeyCount])
	for i, name := range key.Columns { // a deleted row may be from before a rename
		key.Columns[i] = cmp.Or(c.latestImage().CurrentNames()[i], name)
	}
	b := key.appendJSON([]byte(`{"key":`), nil)
	b = c.before.appendJSON(append(b, `,"before":`...), columns)
	b = c.after.appendJSON(append(b, `,"after":`...), columns)
	b = append(b, `,"changed":[`...)
	for _, name := range c.changedColumns {
		b = append(append(b, quoteJSON(name)...), ',')
	}
	b = append(bytes.TrimSuffix(b, []byte(",")), ']')
	if lookup != nil {
		b = append(append(b, `,"lookup":`...), lookup...)
	}
	return outbox.Event{AggregateType: s.Name(), AggregateID: c.id, Type: s.Name() + "." + c.kind, Payload: append(b, '}')}
}

// appendJSON appends an object, or null for a row that does not exist. It has the key, and each
// other column whose present name is among columns.
func (r rowImage) appendJSON(b []byte, columns []string) []byte {
	if r.values == nil {
		return append(b, "null"...)
	}
	b = append(b, '{')
	for i, value := range r.jsonValues() {
		_, absent := r.values[i].(unknownValue)
		isKey := i < r.KeyCount
		if isKey || (!absent && columnIndex(columns, r.CurrentNames()[i]) >= 0) {
			b = append(append(append(append(b, quoteJSON(r.Columns[i])...), ':'), value...), ',')
		}
	}
	return append(bytes.TrimSuffix(b, []byte(",")), '}')
}

// maxRowBytes limits a row's JSON, so that key, before and after fit into one event.
const maxRowBytes = outbox.MaxEventBytes/3 - 16<<10

// jsonValues returns each value as JSON. While the row exceeds maxRowBytes, its largest values are
// replaced by digests.
func (r rowImage) jsonValues() [][]byte {
	values := make([][]byte, len(r.values))
	order := make([]int, len(r.values))
	size := 0
	for i, v := range r.values {
		values[i], order[i] = encodeJSON(v), i
		size += len(r.Columns[i]) + len(values[i]) + len(`"":,`)
	}
	if size <= maxRowBytes {
		return values
	}

	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(len(values[b]), len(values[a])) })
	for _, i := range order {
		if short := encodeJSON(replaceWithDigest(r.values[i])); size > maxRowBytes && len(short) < len(values[i]) {
			size = size - len(values[i]) + len(short)
			values[i] = short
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

// encodeJSON returns a value in a form that every JSON parser reads alike.
func encodeJSON(v any) []byte {
	switch v := v.(type) {
	case int64:
		if v >= 1<<53 || v <= -1<<53 {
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
