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

	"outlog/internal/cli/schemadiff"
)

type object = map[string]any

// generator makes schemas and payloads of a few names and values, so that they often meet.
type generator struct{ *rand.Rand }

func pick[T any](g generator, of ...T) T { return of[g.IntN(len(of))] }

var names = []string{"a", "b", "definitions", "$ref"}

func (g generator) value(depth int) any {
	if depth <= 0 || g.IntN(3) > 0 {
		return pick[any](g, nil, true, 0, 1, 2, 1.5, int64(9007199254740992), json.Number("9007199254740993"), "", "a", "ab", "abc", []any{}, object{})
	}
	if g.IntN(2) == 0 {
		return []any{g.value(depth - 1), g.value(depth - 1)}
	}
	o := object{}
	for _, name := range names {
		if g.IntN(2) == 0 {
			o[name] = g.value(depth - 1)
		}
	}
	return o
}

func (g generator) schemas(depth int) []any { return []any{g.schema(depth - 1), g.schema(depth - 1)} }

func (g generator) fields(depth int) object {
	o := object{}
	for _, name := range names { // all of them: see TestValidatorAgrees
		o[name] = g.schema(depth - 1)
	}
	return o
}

// schema returns one with some keywords of every kind.
func (g generator) schema(depth int) any {
	if depth <= 0 {
		return pick[any](g, true, true, false, object{"type": "string"}, object{"type": []any{"integer", "object"}}, object{"minimum": 1})
	}
	s := object{}
	for range 1 + g.IntN(3) {
		g.keyword(s, depth)
	}
	return s
}

func (g generator) keyword(s object, depth int) {
	one := pick(g, "additionalProperties", "items", "contains", "propertyNames", "not", "if", "then", "else", "unevaluatedProperties", "additionalItems")
	switch g.IntN(12) {
	case 0:
		s["type"] = pick[any](g, "string", "integer", "number", "object", "array", []any{"string", "null"}, []any{"object", "integer"})
	case 1:
		s[pick(g, "minimum", "maximum", "exclusiveMinimum", "minLength", "maxLength", "minItems", "maxItems", "minProperties", "maxProperties", "minContains")] =
			pick[any](g, 0, 1, 2, 3)
	case 2:
		s["enum"] = []any{g.value(0), g.value(0), g.value(1)}
	case 3:
		s["const"] = g.value(0)
	case 4, 5:
		s["properties"] = g.fields(depth)
	case 6:
		s["required"] = []any{pick(g, names...)}
	case 7:
		s[one] = g.schema(depth - 1)
	case 8:
		s[pick(g, "allOf", "anyOf", "oneOf", "prefixItems")] = g.schemas(depth)
	case 9, 10:
		s["$ref"] = pick(g, "#", "#/$defs/s", "#/$defs/t", "#/$defs/s")
	case 11:
		k := pick(g, keyword{"pattern", "b"}, keyword{"uniqueItems", true}, keyword{"multipleOf", 2}, keyword{"dependentRequired", object{"a": []any{"b"}}},
			keyword{"patternProperties", object{"^a": g.schema(depth - 1)}})
		s[k.name] = k.value
	}
}

type keyword struct {
	name  string
	value any
}

func (g generator) document() object {
	d := g.schema(3).(object)
	d["$defs"] = object{"s": g.schema(2), "t": g.schema(2)}
	if g.IntN(4) == 0 {
		d["$schema"] = "http://json-schema.org/draft-07/schema#"
	}
	return d
}

// change returns a copy of a schema with something else in one place.
func (g generator) change(v any) any {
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
		switch key := pick(g, keys...); g.IntN(6) {
		case 0:
			if !slices.Contains(names, key) || key == "$ref" {
				delete(out, key)
			}
		case 1:
			if _, isMap := v["a"]; !isMap && v["s"] == nil {
				g.keyword(out, 1)
			}
		default:
			out[key] = g.change(v[key])
		}
		return out
	case []any:
		if len(v) == 0 {
			return v
		}
		out := slices.Clone(v)
		i := g.IntN(len(out))
		out[i] = g.change(out[i])
		return out
	case int:
		return max(0, v+pick(g, -1, 1))
	case bool:
		return pick[any](g, !v, object{"type": "integer"})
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
	g := generator{rand.New(rand.NewPCG(20, 26))}
	compared, compatible := 0, 0
	for range 250 {
		old := g.document()
		new := g.change(old)
		for range g.IntN(3) {
			new = g.change(new)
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
			text, _ := json.Marshal(g.value(3))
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
