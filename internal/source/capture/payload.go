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

// state is a row at one time. The zero value is a row that does not exist.
type state struct {
	capturestate.Layout
	values []any
}

// key returns the packed key.
func (s state) key() []byte { return packAll(s.values[:s.Keys]) }

func (s state) packed() []byte { return packAll(s.values) }

// value returns the value of the column that has a name now.
func (s state) value(name string) any {
	if i := indexOf(s.Present(), name); i >= 0 {
		return s.values[i]
	}
	return unknown{}
}

// stateOf returns a row of the table. Each dropped column keeps its value from before.
func (s *shape) stateOf(r row, before state) state {
	now := state{s.Layout, unpack(r.values)}
	for _, name := range s.dropped {
		now.values[indexOf(s.Columns, name)] = before.value(name)
	}
	return now
}

// change is what an event says.
type change struct {
	kind, id      string
	before, after state
	changed       []string
}

// row returns the state that the event is about.
func (c *change) row() state {
	if c.kind == deleted {
		return c.before
	}
	return c.after
}

// event returns the event of a change. Besides the key, its rows have only the columns that are
// captured now, because they may be from a time when others were. lookup is JSON, or nil.
func (s Spec) event(c *change, columns []string, lookup []byte) outbox.Event {
	key := c.row()
	key.values, key.Columns = key.values[:key.Keys], slices.Clone(key.Columns[:key.Keys])
	for i, name := range key.Columns { // a deleted row may be from before a rename
		key.Columns[i] = cmp.Or(c.row().Present()[i], name)
	}
	b := key.appendJSON([]byte(`{"key":`), nil)
	b = c.before.appendJSON(append(b, `,"before":`...), columns)
	b = c.after.appendJSON(append(b, `,"after":`...), columns)
	b = append(b, `,"changed":[`...)
	for _, name := range c.changed {
		b = append(append(b, quoted(name)...), ',')
	}
	b = append(bytes.TrimSuffix(b, []byte(",")), ']')
	if lookup != nil {
		b = append(append(b, `,"lookup":`...), lookup...)
	}
	return outbox.Event{AggregateType: s.Name(), AggregateID: c.id, Type: s.Name() + "." + c.kind, Payload: append(b, '}')}
}

// appendJSON appends an object, or null for a row that does not exist. It has the key, and each
// other column whose present name is among columns.
func (s state) appendJSON(b []byte, columns []string) []byte {
	if s.values == nil {
		return append(b, "null"...)
	}
	b = append(b, '{')
	for i, value := range s.fitted() {
		_, absent := s.values[i].(unknown)
		isKey := i < s.Keys
		if isKey || (!absent && indexOf(columns, s.Present()[i]) >= 0) {
			b = append(append(append(append(b, quoted(s.Columns[i])...), ':'), value...), ',')
		}
	}
	return append(bytes.TrimSuffix(b, []byte(",")), '}')
}

// maxRow limits a row's JSON, so that key, before and after fit into one event.
const maxRow = outbox.MaxEventBytes/3 - 16<<10

// fitted returns each value as JSON. If the row is too large, the largest values become digests.
func (s state) fitted() [][]byte {
	values := make([][]byte, len(s.values))
	order := make([]int, len(s.values))
	size := 0
	for i, v := range s.values {
		values[i], order[i] = jsonOf(v), i
		size += len(s.Columns[i]) + len(values[i]) + len(`"":,`)
	}
	if size <= maxRow {
		return values
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(len(values[b]), len(values[a])) })
	for _, i := range order {
		if short := jsonOf(omitted(s.values[i])); size > maxRow && len(short) < len(values[i]) {
			size = size - len(values[i]) + len(short)
			values[i] = short
		}
	}
	return values
}

// omitted returns the digest of a text or a BLOB, and any other value as it is.
func omitted(v any) any {
	switch v := v.(type) {
	case string:
		return digestOf([]byte(v))
	case []byte:
		return digestOf(v)
	}
	return v
}

// jsonOf returns a value in a form that every JSON parser reads alike.
func jsonOf(v any) []byte {
	switch v := v.(type) {
	case int64:
		if v >= 1<<53 || v <= -1<<53 {
			return quoted(strconv.FormatInt(v, 10))
		}
		return strconv.AppendInt(nil, v, 10)
	case float64:
		switch {
		case math.IsInf(v, 1):
			return quoted("Infinity")
		case math.IsInf(v, -1):
			return quoted("-Infinity")
		}
		text, _ := json.Marshal(v) // SQLite has no NaN
		return text
	case string:
		if len(v) > maxValue || !utf8.ValidString(v) {
			return jsonOf([]byte(v))
		}
		return quoted(v)
	case []byte:
		if len(v) > maxValue {
			return jsonOf(digestOf(v))
		}
		return append(base64.StdEncoding.AppendEncode([]byte(`{"base64":"`), v), `"}`...)
	case digest:
		return fmt.Appendf(nil, `{"omitted":%d,"sha256":"%x"}`, v.size, v.sum)
	}
	return []byte("null")
}

func quoted(s string) []byte {
	text, _ := jsontext.AppendQuote(nil, s) // it fails only for invalid UTF-8
	return text
}
