package schemadiff_test

import (
	"encoding/json"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"

	"outlog/internal/admin/schemadiff"
)

type object = map[string]any

// random makes schemas and payloads of a few names and values, so that they often meet.
type random struct{ *rand.Rand }

func pick[T any](r random, of ...T) T { return of[r.IntN(len(of))] }

var names = []string{"a", "b", "definitions", "$ref"}

func (r random) value(depth int) any {
	if depth <= 0 || r.IntN(3) > 0 {
		return pick[any](r, nil, true, 0, 1, 2, 1.5, int64(9007199254740992), json.Number("9007199254740993"), "", "a", "ab", "abc", []any{}, object{})
	}
	if r.IntN(2) == 0 {
		return []any{r.value(depth - 1), r.value(depth - 1)}
	}
	o := object{}
	for _, name := range names {
		if r.IntN(2) == 0 {
			o[name] = r.value(depth - 1)
		}
	}
	return o
}

func (r random) schemas(depth int) []any { return []any{r.schema(depth - 1), r.schema(depth - 1)} }

func (r random) fields(depth int) object {
	o := object{}
	for _, name := range names { // all of them: see TestValidatorAgrees
		o[name] = r.schema(depth - 1)
	}
	return o
}

// schema returns one with some keywords of every kind.
func (r random) schema(depth int) any {
	if depth <= 0 {
		return pick[any](r, true, true, false, object{"type": "string"}, object{"type": []any{"integer", "object"}}, object{"minimum": 1})
	}
	s := object{}
	for range 1 + r.IntN(3) {
		r.keyword(s, depth)
	}
	return s
}

func (r random) keyword(s object, depth int) {
	one := pick(r, "additionalProperties", "items", "contains", "propertyNames", "not", "if", "then", "else", "unevaluatedProperties", "additionalItems")
	switch r.IntN(12) {
	case 0:
		s["type"] = pick[any](r, "string", "integer", "number", "object", "array", []any{"string", "null"}, []any{"object", "integer"})
	case 1:
		s[pick(r, "minimum", "maximum", "exclusiveMinimum", "minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties", "minContains")] =
			pick[any](r, 0, 1, 2, 3)
	case 2:
		s["enum"] = []any{r.value(0), r.value(0), r.value(1)}
	case 3:
		s["const"] = r.value(0)
	case 4, 5:
		s["properties"] = r.fields(depth)
	case 6:
		s["required"] = []any{pick(r, names...)}
	case 7:
		s[one] = r.schema(depth - 1)
	case 8:
		s[pick(r, "allOf", "anyOf", "oneOf", "prefixItems")] = r.schemas(depth)
	case 9, 10:
		s["$ref"] = pick(r, "#", "#/$defs/s", "#/$defs/t", "#/$defs/s")
	case 11:
		k := pick(r, keyword{"pattern", "b"}, keyword{"uniqueItems", true}, keyword{"multipleOf", 2}, keyword{"dependentRequired", object{"a": []any{"b"}}},
			keyword{"patternProperties", object{"^a": r.schema(depth - 1)}})
		s[k.name] = k.value
	}
}

type keyword struct {
	name  string
	value any
}

func (r random) document() object {
	d := r.schema(3).(object)
	d["$defs"] = object{"s": r.schema(2), "t": r.schema(2)}
	if r.IntN(4) == 0 {
		d["$schema"] = "http://json-schema.org/draft-07/schema#"
	}
	return d
}

// change returns a copy of a schema with something else in one place.
func (r random) change(v any) any {
	switch v := v.(type) {
	case object:
		keys := make([]string, 0, len(v))
		out := object{}
		for key := range v {
			keys = append(keys, key)
			out[key] = v[key]
		}
		slices.Sort(keys)
		if len(keys) == 0 {
			return true
		}
		switch key := pick(r, keys...); r.IntN(6) {
		case 0:
			if !slices.Contains(names, key) || key == "$ref" {
				delete(out, key)
			}
		case 1:
			if _, isMap := v["a"]; !isMap && v["s"] == nil {
				r.keyword(out, 1)
			}
		default:
			out[key] = r.change(v[key])
		}
		return out
	case []any:
		if len(v) == 0 {
			return v
		}
		out := slices.Clone(v)
		i := r.IntN(len(out))
		out[i] = r.change(out[i])
		return out
	case int:
		return max(0, v+pick(r, -1, 1))
	case bool:
		return pick[any](r, !v, object{"type": "integer"})
	}
	return v
}

func compiled(text string) (*jsonschema.Schema, error) {
	doc, err := jsonschema.UnmarshalJSON(strings.NewReader(text))
	if err != nil {
		return nil, err
	}
	c := jsonschema.NewCompiler()
	if err := c.AddResource("x:y", doc); err != nil {
		return nil, err
	}
	return c.Compile("x:y")
}

// refuses reports whether a schema refuses a payload; known is false where it cannot be
// told, because the schema refers to itself without end.
func refuses(s *jsonschema.Schema, payload any) (refuses, known bool) {
	err := s.Validate(payload)
	_, is := errors.AsType[*jsonschema.ValidationError](err)
	return is, is || err == nil
}

// TestValidatorAgrees: if Append's validator accepts a payload under one schema and rejects
// it under a changed one, Compare reports something breaking. Fields that are added
// are left out: old payloads are assumed not to have them.
func TestValidatorAgrees(t *testing.T) {
	t.Parallel()
	r := random{rand.New(rand.NewPCG(20, 26))}
	compared, compatible := 0, 0
	for range 250 {
		old := r.document()
		new := r.change(old)
		for range r.IntN(3) {
			new = r.change(new)
		}
		before, _ := json.Marshal(old)
		after, _ := json.Marshal(new)
		o, err := compiled(string(before))
		if err != nil {
			continue
		}
		n, err := compiled(string(after))
		if err != nil {
			continue
		}
		a, err := schemadiff.Parse(before)
		if err != nil {
			continue
		}
		b, err := schemadiff.Parse(after)
		if err != nil {
			continue
		}
		compared++
		changes := schemadiff.Compare(a, b)
		if slices.ContainsFunc(changes, func(c schemadiff.Change) bool { return c.Breaking || c.Text == "optional field is added" }) {
			continue
		}
		compatible++
		for range 60 {
			text, _ := json.Marshal(r.value(3))
			payload, err := jsonschema.UnmarshalJSON(strings.NewReader(string(text)))
			require.NoError(t, err)
			if refused, known := refuses(o, payload); refused || !known {
				continue
			}
			refused, _ := refuses(n, payload)
			require.False(t, refused, "old: %s\nnew: %s\npayload: %s\nchanges: %v", before, after, text, changes)
		}
	}
	require.Greater(t, compared, 150)
	require.Greater(t, compatible, 50)
}
