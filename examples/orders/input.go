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
type jsonField struct {
	name string
	read func(path string) error
}

// parseOrder parses a body of exactly this form. Order.validate checks the values.
//
//	{"customer_id": …, "lines": [{"sku": …, "qty": …, "unit_price_cents": …}, …]}
func parseOrder(body []byte) (order Order, err error) {
	r, err := newJSONReader(body)
	if err != nil {
		return order, err
	}

	var line Line
	lineFields := []jsonField{
		{"sku", r.stringReader(&line.SKU)},
		{"qty", r.intReader(&line.Qty)},
		{"unit_price_cents", r.intReader(&line.UnitPriceCents)},
	}
	readLine := func(path string) error {
		err := r.readObject(path, lineFields)
		order.Lines = append(order.Lines, line)
		return err
	}

	err = r.readObject("", []jsonField{
		{"customer_id", r.stringReader(&order.CustomerID)},
		{"lines", func(path string) error { return r.readArray(path, readLine) }},
	})
	return order, err
}

// checkEmptyBody returns an error unless body is blank or an empty JSON object.
func checkEmptyBody(body []byte) error {
	if len(bytes.TrimSpace(body)) == 0 {
		return nil
	}

	r, err := newJSONReader(body)
	if err != nil {
		return err
	}
	return r.readObject("", nil)
}

// jsonReader reads one JSON document that is known to be valid.
type jsonReader struct{ dec *json.Decoder }

// newJSONReader checks that body is one valid JSON document, and returns a reader for its tokens.
func newJSONReader(body []byte) (*jsonReader, error) {
	if !utf8.Valid(body) {
		return nil, badRequest("body", "is not valid UTF-8")
	}
	if err := json.Unmarshal(body, new(json.RawMessage)); err != nil {
		reason := "is not one JSON document: " + err.Error()
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			reason += fmt.Sprintf(" (byte %d)", syntax.Offset)
		}
		return nil, badRequest("body", reason)
	}

	r := &jsonReader{json.NewDecoder(bytes.NewReader(body))}
	r.dec.UseNumber()
	return r, nil
}

// readObject reads an object that has each of the fields exactly once, and no others.
func (r *jsonReader) readObject(path string, fields []jsonField) error {
	if err := r.expectDelimiter(path, '{', "an object"); err != nil {
		return err
	}

	seen := make([]bool, len(fields))
	for r.dec.More() {
		token, err := r.dec.Token()
		if err != nil {
			return err
		}

		name := token.(string) // In valid JSON, a key is always a string.
		i := indexOf(fields, name)
		switch {
		case i < 0:
			return badRequest(joinPath(path, displayName(name)), "is not a known field")
		case seen[i]:
			return badRequest(joinPath(path, name), "must not be repeated")
		}

		seen[i] = true
		if err := fields[i].read(joinPath(path, name)); err != nil {
			return err
		}
	}

	for i, field := range fields {
		if !seen[i] {
			return badRequest(joinPath(path, field.name), "is required")
		}
	}

	_, err := r.dec.Token() // Skip the closing brace.
	return err
}

func (r *jsonReader) readArray(path string, readItem func(path string) error) error {
	if err := r.expectDelimiter(path, '[', "an array"); err != nil {
		return err
	}

	for i := 0; r.dec.More(); i++ {
		if err := readItem(path + "[" + strconv.Itoa(i) + "]"); err != nil {
			return err
		}
	}

	_, err := r.dec.Token() // Skip the closing bracket.
	return err
}

// expectDelimiter reads the opening brace or bracket of the value at path.
func (r *jsonReader) expectDelimiter(path string, want json.Delim, description string) error {
	token, err := r.dec.Token()
	if err != nil {
		return err
	}

	if token != want {
		if path == "" {
			path = "body"
		}
		return badRequest(path, "must be "+description)
	}
	return nil
}

// stringReader returns a jsonField.read function that stores a string in dest.
func (r *jsonReader) stringReader(dest *string) func(path string) error {
	return func(path string) error {
		token, err := r.dec.Token()
		if err != nil {
			return err
		}

		s, ok := token.(string)
		if !ok {
			return badRequest(path, "must be a string")
		}
		*dest = s
		return nil
	}
}

// intReader returns a jsonField.read function that stores an integer in dest.
func (r *jsonReader) intReader(dest *int64) func(path string) error {
	return func(path string) error {
		token, err := r.dec.Token()
		if err != nil {
			return err
		}

		n, _ := token.(json.Number) // Any other token gives "", which ParseInt rejects.
		if *dest, err = strconv.ParseInt(string(n), 10, 64); err != nil {
			return badRequest(path, "must be an integer that fits into 64 bits")
		}
		return nil
	}
}

func indexOf(fields []jsonField, name string) int {
	for i, field := range fields {
		if field.name == name {
			return i
		}
	}
	return -1
}

func joinPath(path, name string) string {
	if path == "" {
		return name
	}
	return path + "." + name
}

// displayName truncates a client's key for an error message, and makes an empty key visible.
func displayName(name string) string {
	const limit = 64
	if name == "" {
		return `""`
	}
	if r := []rune(name); len(r) > limit {
		return string(r[:limit]) + "…"
	}
	return name
}
