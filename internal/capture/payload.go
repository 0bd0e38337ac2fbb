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

	"outlog/outbox"
)

// object is a row as JSON. Its members keep the order of the columns, with the key first.
type object []member

// member is a column's name and value, both as JSON.
type member struct {
	name  string
	value []byte
}

// maxObject limits a row's JSON, so that key, before and after fit into one event.
const maxObject = outbox.MaxEventBytes/3 - 16<<10

// objectOf converts a row. If it is too large, the largest values become digests.
func objectOf(names []string, r row) object {
	o, size := make(object, len(names)), 0
	for i, v := range unpack(r.values) {
		o[i] = member{names[i], jsonOf(v)}
		size += len(names[i]) + len(o[i].value) + len(":,")
	}
	if size <= maxObject {
		return o
	}
	largest := make([]*member, len(o))
	for i := range o {
		largest[i] = &o[i]
	}
	slices.SortStableFunc(largest, func(a, b *member) int { return cmp.Compare(len(b.value), len(a.value)) })
	for _, m := range largest {
		if short := omitted(m.value); size > maxObject && len(short) < len(m.value) {
			size, m.value = size-len(m.value)+len(short), short
		}
	}
	return o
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
		return fmt.Appendf(nil, `%s%d,"sha256":"%x"}`, omittedPrefix, v.size, v.sum)
	}
	return []byte("null")
}

const omittedPrefix = `{"omitted":`

func quoted(s string) []byte {
	text, _ := jsontext.AppendQuote(nil, s) // it replaces invalid bytes, which only a column's name can have
	return text
}

// omitted returns the digest of a text or a BLOB, and any other value as it is.
func omitted(value []byte) []byte {
	var blob struct{ Base64 []byte }
	if text, err := jsontext.AppendUnquote(nil, value); err == nil {
		return jsonOf(digestOf(text))
	} else if json.Unmarshal(value, &blob) == nil && blob.Base64 != nil {
		return jsonOf(digestOf(blob.Base64))
	}
	return value
}

// sameValue reports whether two values are equal, although one may be the digest of the other.
func sameValue(a, b []byte) bool {
	isDigest := func(v []byte) bool { return bytes.HasPrefix(v, []byte(omittedPrefix)) }
	return bytes.Equal(a, b) || isDigest(a) != isDigest(b) && bytes.Equal(omitted(a), omitted(b))
}

// parseObject reads what appendTo has written.
func parseObject(data string) (o object, err error) {
	d := jsontext.NewDecoder(bytes.NewBufferString(data), jsontext.AllowDuplicateNames(true))
	_, err = d.ReadToken()
	for err == nil && d.PeekKind() == '"' {
		var name, value jsontext.Value
		if name, err = d.ReadValue(); err == nil {
			m := member{name: string(name)}
			value, err = d.ReadValue()
			m.value = bytes.Clone(value)
			o = append(o, m)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("the copy of a row is damaged: %w", err)
	}
	return o, nil
}

// appendTo appends the object as JSON, or null if it is nil.
func (o object) appendTo(b []byte) []byte {
	if o == nil {
		return append(b, "null"...)
	}
	b = append(b, '{')
	for i, m := range o {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(append(append(b, m.name...), ':'), m.value...)
	}
	return append(b, '}')
}

// only returns the members that have one of the names.
func (o object) only(names []string) object {
	return slices.DeleteFunc(slices.Clone(o), func(m member) bool { return !slices.Contains(names, m.name) })
}

// changed returns the names of the columns that differ. A column that only one side has is no
// change, so that adding or removing a column makes no events.
func changed(before, after object) (names []string) {
	for _, m := range after {
		i := slices.IndexFunc(before, func(old member) bool { return old.name == m.name })
		if i >= 0 && !sameValue(before[i].value, m.value) {
			names = append(names, m.name)
		}
	}
	return names
}

// event returns an event about a row.
func (s Spec) event(kind, id string, key, before, after object, changed []string) outbox.Event {
	b := key.appendTo([]byte(`{"key":`))
	b = before.appendTo(append(b, `,"before":`...))
	b = after.appendTo(append(b, `,"after":`...))
	b = append(b, `,"changed":[`...)
	for i, name := range changed {
		if i > 0 {
			b = append(b, ',')
		}
		b = append(b, name...)
	}
	return outbox.Event{AggregateType: s.Name(), AggregateID: id, Type: s.Name() + "." + kind, Payload: append(b, "]}"...)}
}
