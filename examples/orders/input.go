package orders

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"unicode/utf8"
)

// Request bodies are parsed token by token, because json.Unmarshal is too lenient. It accepts
// duplicate keys, ignores their case, and cannot say which order line has an invalid field.

// jsonField is a required key of a JSON object, and the function that reads its value. path is the
// value's location for error messages, such as "lines[2].qty".
type member struct {
	name string
	read func(path string) error
}

// parseOrder parses a body of exactly this form. Order.validate checks the values.
//
//	{"customer_id": …, "lines": [{"sku": …, "qty": …, "unit_price_cents": …}, …]}
func parseOrder(body []byte) (o Order, err error) {
	r, err := newReader(body)
	if err != nil {
		return o, err
	}

	var l Line
	line := []member{
		{"sku", r.text(&l.SKU)},
		{"qty", r.integer(&l.Qty)},
		{"unit_price_cents", r.integer(&l.UnitPriceCents)},
	}
	readLine := func(path string) error {
		err := r.object(path, line)
		o.Lines = append(o.Lines, l)
		return err
	}

	err = r.object("", []member{
		{"customer_id", r.text(&o.CustomerID)},
		{"lines", func(path string) error { return r.array(path, readLine) }},
	})
	return o, err
}

// checkEmptyBody returns an error unless body is blank or an empty JSON object.
func parseEmpty(body []byte) error {
	if len(bytes.TrimSpace(body)) == 0 {
		return nil
	}

	r, err := newReader(body)
	if err != nil {
		return err
	}
	return r.object("", nil)
}

// reader reads one JSON document that is known to be valid.
type reader struct{ dec *json.Decoder }

func newReader(body []byte) (*reader, error) {
	if !utf8.Valid(body) {
		return nil, refuse("body", "is not valid UTF-8")
	}
	if err := json.Unmarshal(body, new(json.RawMessage)); err != nil {
		reason := "is not one JSON document: " + err.Error()
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			reason += fmt.Sprintf(" (byte %d)", syntax.Offset)
		}
		return nil, refuse("body", reason)
	}

	r := &reader{json.NewDecoder(bytes.NewReader(body))}
	r.dec.UseNumber()
	return r, nil
}

// readObject reads an object that has each of the fields exactly once, and no others.
func (r *reader) object(path string, members []member) error {
	if err := r.delim(path, '{', "an object"); err != nil {
		return err
	}

	seen := make([]bool, len(members))
	for r.dec.More() {
		t, err := r.dec.Token()
		if err != nil {
			return err
		}

		name := t.(string) // In valid JSON, a key is always a string.
		i := indexOf(members, name)
		switch {
		case i < 0:
			return refuse(join(path, shorten(name)), "is not a known field")
		case seen[i]:
			return refuse(join(path, name), "must not be repeated")
		}

		seen[i] = true
		if err := members[i].read(join(path, name)); err != nil {
			return err
		}
	}

	for i, m := range members {
		if !seen[i] {
			return refuse(join(path, m.name), "is required")
		}
	}

	_, err := r.dec.Token() // Skip the closing brace.
	return err
}

func (r *reader) array(path string, item func(path string) error) error {
	if err := r.delim(path, '[', "an array"); err != nil {
		return err
	}

	for i := 0; r.dec.More(); i++ {
		if err := item(path + "[" + strconv.Itoa(i) + "]"); err != nil {
			return err
		}
	}

	_, err := r.dec.Token() // Skip the closing bracket.
	return err
}

// expectDelimiter reads the opening brace or bracket of the value at path.
func (r *reader) delim(path string, want json.Delim, what string) error {
	t, err := r.dec.Token()
	if err != nil {
		return err
	}

	if t != want {
		if path == "" {
			path = "body"
		}
		return refuse(path, "must be "+what)
	}
	return nil
}

// stringReader returns a jsonField.read function that stores a string in dest.
func (r *reader) text(into *string) func(path string) error {
	return func(path string) error {
		t, err := r.dec.Token()
		if err != nil {
			return err
		}

		s, ok := t.(string)
		if !ok {
			return refuse(path, "must be a string")
		}
		*into = s
		return nil
	}
}

// intReader returns a jsonField.read function that stores an integer in dest.
func (r *reader) integer(into *int64) func(path string) error {
	return func(path string) error {
		t, err := r.dec.Token()
		if err != nil {
			return err
		}

		n, _ := t.(json.Number) // Any other token gives "", which ParseInt rejects.
		if *into, err = strconv.ParseInt(string(n), 10, 64); err != nil {
			return refuse(path, "must be an integer that fits into 64 bits")
		}
		return nil
	}
}

func indexOf(members []member, name string) int {
	for i, m := range members {
		if m.name == name {
			return i
		}
	}
	return -1
}

func join(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}

// displayName truncates a client's key for an error message, and makes an empty key visible.
func shorten(name string) string {
	const limit = 64
	if name == "" {
		return `""`
	}
	if r := []rune(name); len(r) > limit {
		return string(r[:limit]) + "…"
	}
	return name
}
