// Package placeholder fills the fields of an event into URLs, headers and topics. Each value is encoded
// for its place, so an event cannot change the text around it.
package placeholder

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"outlog/internal/deliver/kind"
)

// Valid lists the placeholders, for messages.
const Valid = "{type}, {aggregate_type}, {aggregate_id}, {event_id}, {headers.tenant} and {payload.FIELD}"

var (
	known = regexp.MustCompile(`\{(type|aggregate_type|aggregate_id|event_id|headers\.tenant|payload(\.[^{}./?&=#\s]+)+)\}`)
	// similar matches what was probably meant as a placeholder.
	similar = regexp.MustCompile(`\{+ *[.$]?[\pL_][\pL\pN_.\[\]-]* *\}+|\{payload\.[^{}/?&=#]*\}?`)
)

// Template is a text with placeholders.
type Template struct {
	Texts []string // before, between and after the placeholders
	Names []string // without their braces
}

// Parse finds the placeholders in a text. All other braces stay as they are.
func Parse(text string) Template {
	t := Template{Texts: known.Split(text, -1)}
	for _, found := range known.FindAllStringSubmatch(text, -1) {
		t.Names = append(t.Names, found[1])
	}
	return t
}

// Unknown returns the first part of a text that looks like a placeholder and is none, or "".
func Unknown(text string) string {
	for _, found := range similar.FindAllString(text, -1) {
		if known.FindString(found) != found {
			return found
		}
	}
	return ""
}

// Fill returns the text for an event. Its Fields must come from Read.
func (t Template) Fill(e kind.Event, place Place) string {
	var text strings.Builder
	for i, name := range t.Names {
		text.WriteString(t.Texts[i] + place.encode(Value(e, name)))
	}
	return text.String() + t.Texts[len(t.Names)]
}

// InDocument reports whether a placeholder needs Read.
func InDocument(name string) bool { return strings.Contains(name, ".") }

// Value returns the value of a placeholder.
func Value(e kind.Event, name string) string {
	switch name {
	case "type":
		return e.Type
	case "aggregate_type":
		return e.AggregateType
	case "aggregate_id":
		return e.AggregateID
	case "event_id":
		return e.ID
	}
	return e.Fields[name]
}

// maxValue is about what servers accept for a whole request line or header.
const maxValue = 8 << 10

// Read returns the values of some placeholders in an event's decoded document. The error quotes no value.
func Read(document any, names []string) (map[string]string, error) {
	fields := map[string]string{}
	for _, name := range names {
		v, found := document, true
		for key := range strings.SplitSeq(name, ".") {
			if v, found = member(v, key); !found {
				return nil, fmt.Errorf("the event has no %s", name)
			}
		}
		switch v.(type) {
		case nil:
			return nil, fmt.Errorf("%s is null", name)
		case string, json.Number, bool:
			if fields[name] = fmt.Sprint(v); len(fields[name]) > maxValue {
				return nil, fmt.Errorf("%s is longer than 8 KiB", name)
			}
		default:
			return nil, fmt.Errorf("%s is an object or a list", name)
		}
	}
	return fields, nil
}

func member(v any, key string) (_ any, found bool) {
	if list, ok := v.([]any); ok {
		if i, err := strconv.ParseUint(key, 10, 31); err == nil && int(i) < len(list) {
			return list[i], true
		}
	}
	object, _ := v.(map[string]any)
	v, found = object[key]
	return v, found
}

// Place reports whether a character of a value may stay as it is. All others are percent-encoded. edge is
// true for the value's first and last character.
type Place func(r rune, edge bool) bool

// URL is the Place of a path segment or a query value.
func URL(r rune, _ bool) bool {
	return r < utf8.RuneSelf && (unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-._~", r))
}

// Header is the Place of a header's value. A value can neither end a quoted string nor add an element to a
// list, and keeps the spaces at its ends.
func Header(r rune, edge bool) bool {
	plain := r > ' ' && r <= '~' && !strings.ContainsRune(`%"\,;`, r)
	innerSpace := r == ' ' && !edge
	return plain || innerSpace
}

// Topic is the Place of a level of an MQTT topic. A value can neither add a level or a wildcard, nor select
// a system topic, nor make the broker disconnect.
func Topic(r rune, _ bool) bool { return unicode.IsGraphic(r) && !strings.ContainsRune("/+#$%", r) }

func (keeps Place) encode(value string) string {
	var text strings.Builder
	for i := 0; i < len(value); {
		r, size := utf8.DecodeRuneInString(value[i:])
		if (r != utf8.RuneError || size > 1) && keeps(r, i == 0 || i+size == len(value)) {
			text.WriteRune(r)
		} else {
			for _, b := range []byte(value[i : i+size]) {
				fmt.Fprintf(&text, "%%%02X", b)
			}
		}
		i += size
	}
	return text.String()
}
