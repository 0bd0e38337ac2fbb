// Package placeholder substitutes the fields of an event into URLs, headers and topics. Each
// value is escaped for its context, so an event cannot change the text around it.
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

// ValidNames lists the placeholders, for messages.
const ValidNames = "{type}, {aggregate_type}, {aggregate_id}, {event_id}, {headers.tenant} and {payload.FIELD}"

var (
	placeholderPattern = regexp.MustCompile(
		`\{(type|aggregate_type|aggregate_id|event_id|headers\.tenant|payload(\.[^{}./?&=#\s]+)+)\}`)
	// lookalikePattern matches text that was probably meant as a placeholder.
	lookalikePattern = regexp.MustCompile(`\{+ *[.$]?[\pL_][\pL\pN_.\[\]-]* *\}+|\{payload\.[^{}/?&=#]*\}?`)
)

// Template is a text with placeholders.
type Template struct {
	// Literals are the texts before, between and after the placeholders, so there is always one
	// more of them than of Names.
	Literals []string
	// Names are the placeholders without their braces.
	Names []string
}

// Parse finds the placeholders in a text. All other braces stay as they are.
func Parse(text string) Template {
	t := Template{Literals: placeholderPattern.Split(text, -1)}
	for _, match := range placeholderPattern.FindAllStringSubmatch(text, -1) {
		t.Names = append(t.Names, match[1])
	}
	return t
}

// FindUnknown returns the first part of text that looks like a placeholder but is not a valid
// one. It returns "" if there is none.
func FindUnknown(text string) string {
	for _, match := range lookalikePattern.FindAllString(text, -1) {
		if placeholderPattern.FindString(match) != match {
			return match
		}
	}
	return ""
}

// Fill replaces the placeholders with the event's values. e.Fields must come from ReadFields.
func (t Template) Fill(e kind.Event, escaping Escaping) string {
	var text strings.Builder
	for i, name := range t.Names {
		text.WriteString(t.Literals[i] + escaping.encode(Value(e, name)))
	}
	return text.String() + t.Literals[len(t.Names)]
}

// InDocument reports whether a placeholder's value must be read from the decoded document, with
// ReadFields. The other values are fields of kind.Event.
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

// maxValueBytes is roughly the limit that servers put on a whole request line or header.
const maxValueBytes = 8 << 10

// ReadFields returns the values of the named placeholders from an event's decoded document. Its
// errors never quote a value.
func ReadFields(document any, names []string) (map[string]string, error) {
	fields := map[string]string{}
	for _, name := range names {
		value, found := document, true
		for key := range strings.SplitSeq(name, ".") {
			if value, found = lookUp(value, key); !found {
				return nil, fmt.Errorf("the event has no %s", name)
			}
		}

		switch value.(type) {
		case nil:
			return nil, fmt.Errorf("%s is null", name)
		case string, json.Number, bool:
			fields[name] = fmt.Sprint(value)
			if len(fields[name]) > maxValueBytes {
				return nil, fmt.Errorf("%s is longer than 8 KiB", name)
			}
		default:
			return nil, fmt.Errorf("%s is an object or a list", name)
		}
	}
	return fields, nil
}

// lookUp returns a member of a JSON object, or an element of a JSON array if key is an index.
func lookUp(v any, key string) (_ any, found bool) {
	if list, ok := v.([]any); ok {
		i, err := strconv.ParseUint(key, 10, 31)
		if err != nil {
			return nil, false
		}
		if int(i) >= len(list) {
			return nil, false
		}
		return list[i], true
	}

	object, _ := v.(map[string]any)
	v, found = object[key]
	return v, found
}

// Escaping reports whether a character of a value is safe in some context. All other characters
// are percent-encoded. atEdge is true for the value's first and last character.
type Escaping func(r rune, atEdge bool) bool

// URL is the Escaping for a path segment or a query value.
func URL(r rune, _ bool) bool {
	return r < utf8.RuneSelf && (unicode.IsLetter(r) || unicode.IsDigit(r) || strings.ContainsRune("-._~", r))
}

// Header is the Escaping for a header's value. It prevents a value from ending a quoted string
// or adding an element to a list. Leading and trailing spaces are encoded so that they survive.
func Header(r rune, atEdge bool) bool {
	plain := r > ' ' && r <= '~' && !strings.ContainsRune(`%"\,;`, r)
	innerSpace := r == ' ' && !atEdge
	return plain || innerSpace
}

// Topic is the Escaping for a level of an MQTT topic. It prevents a value from adding a level
// or a wildcard, selecting a system topic, or making the broker disconnect.
func Topic(r rune, _ bool) bool { return unicode.IsGraphic(r) && !strings.ContainsRune("/+#$%", r) }

// encode percent-encodes the unsafe characters and the invalid UTF-8 in value.
func (isSafe Escaping) encode(value string) string {
	var text strings.Builder
	for i := 0; i < len(value); {
		r, size := utf8.DecodeRuneInString(value[i:])
		isValidUTF8 := r != utf8.RuneError || size > 1
		atEdge := i == 0 || i+size == len(value)
		if isValidUTF8 && isSafe(r, atEdge) {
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
