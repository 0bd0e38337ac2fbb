package schemadiff_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli/schemadiff"
)

func parse(t *testing.T, text string) schemadiff.Schema {
	s, err := schemadiff.Parse([]byte(text))
	require.NoError(t, err, text)
	return s
}

// TestCompare: one difference each, there and back.
func TestCompare(t *testing.T) {
	for _, c := range []struct {
		name, old, new string
		path           string
		there, back    string // "breaking", "ok" or "" for no difference, and how the text begins
	}{
		{"nothing", `{"type":"string"}`, `{"title":"x","type":"string"}`, "", "", ""},
		{"required field", `{}`, `{"properties":{"a":{}},"required":["a"]}`, "/a", "breaking required field is added", "breaking field is removed"},
		{"optional field", `{}`, `{"properties":{"a/b":{}}}`, "/a~1b", "ok optional field is added", "breaking field is removed"},
		{"required", `{"properties":{"a":{}}}`, `{"properties":{"a":{}},"required":["a"]}`, "/a", "breaking field is required now", "ok field is optional now"},
		{"type", `{"type":["string","null"]}`, `{"type":"string"}`, "", "breaking type is narrowed: null", "ok type is widened by null"},
		{"no type", `{}`, `{"type":["null","boolean","number","string","array","object"]}`, "", "", ""},
		{"integer", `{"type":"number"}`, `{"type":"integer"}`, "", "breaking type is narrowed: number", "ok type is widened by number"},
		{"other type", `{"type":"number"}`, `{"type":"string"}`, "", "breaking type is narrowed", "breaking type is narrowed"},
		{"enum", `{"enum":["a","b"]}`, `{"enum":["a"]}`, "", `breaking the value "b" is not allowed`, `ok the value "b" is new`},
		{"enum at all", `{}`, `{"const":1}`, "", "breaking only certain values are allowed now: 1", "ok any value"},
		{"others", `{}`, `{"additionalProperties":false}`, "", "breaking additionalProperties", "ok additionalProperties"},
		{"others' type", `{}`, `{"additionalProperties":{"type":"string"}}`, "/*", "breaking type is narrowed", "ok type is widened"},
		{"deep", `{"properties":{"l":{"items":{"properties":{"q":{"minimum":0}}}}}}`, `{"properties":{"l":{"items":{"properties":{"q":{"minimum":1}}}}}}`,
			"/l/*/q", "breaking minimum is 1 now, it was 0", "ok minimum"},
		{"length", `{}`, `{"maxLength":3}`, "", "breaking maxLength is 3 now, there was none", "ok maxLength"},
		{"refused", `{"properties":{"a":true}}`, `{"properties":{"a":false}}`, "/a", "breaking nothing is allowed", ""},
		{"pattern", `{}`, `{"pattern":"a"}`, "", "breaking pattern differs", "ok pattern is gone"},
		{"unknown", `{}`, `{"if":{"type":"string"}}`, "", "breaking if differs", "breaking if differs"},
		{"reference", `{"properties":{"a":{"type":"string"}}}`, `{"$defs":{"s":{"type":"string"}},"properties":{"a":{"$ref":"#/$defs/s"}}}`, "", "", ""},
		{"behind a reference", `{"$defs":{"s":{}},"anyOf":[{"$ref":"#/$defs/s"}]}`, `{"$defs":{"s":{"type":"string"}},"anyOf":[{"$ref":"#/$defs/s"}]}`,
			"", "breaking anyOf differs", "breaking anyOf differs"},
		{"beside a reference", `{"$defs":{"s":{"minLength":3}},"properties":{"a":{"$ref":"#/$defs/s","minLength":1}}}`,
			`{"$defs":{"s":{"minLength":5}},"properties":{"a":{"$ref":"#/$defs/s","minLength":1}}}`, "/a", "breaking allOf differs", "breaking allOf differs"},
		{"field named as a keyword", `{"$defs":{"s":{"type":"string"}},"properties":{"definitions":{"$ref":"#/$defs/s"}}}`,
			`{"$defs":{"s":{"type":"integer"}},"properties":{"definitions":{"$ref":"#/$defs/s"}}}`, "/definitions", "breaking type", "breaking type"},
		{"another dialect", `{}`, `{"$schema":"http://json-schema.org/draft-07/schema#"}`, "", "breaking $schema is http://json-schema.org/draft-07/schema now", "breaking $schema"},
		{"the same dialect", `{}`, `{"$schema":"https://json-schema.org/draft/2020-12/schema"}`, "", "", ""},
		{"close numbers", `{"const":9007199254740993}`, `{"const":9007199254740992}`, "", "breaking the value 9007199254740993", "breaking the value"},
		{"equal numbers", `{"const":1,"minimum":10}`, `{"const":1.0,"minimum":1e1}`, "", "", ""},
		{"field that the others' type described", `{"additionalProperties":{"type":"integer"}}`, `{"additionalProperties":{"type":"integer"},"properties":{"a":{"type":"string"}}}`,
			"/a", "breaking type is narrowed", "breaking field is removed"},
		{"items one by one", `{"$schema":"http://json-schema.org/draft-07/schema#","items":[{"type":"string"}]}`,
			`{"$schema":"http://json-schema.org/draft-07/schema#","items":[{"type":"integer"}]}`, "", "breaking items differs", "breaking items differs"},
		{"in a type that refers to itself", `{"$defs":{"n":{"properties":{"next":{"$ref":"#/$defs/n"},"v":{}}}},"not":{"$ref":"#/$defs/n"}}`,
			`{"$defs":{"n":{"properties":{"next":{"$ref":"#/$defs/n"},"v":{"type":"string"}}}},"not":{"$ref":"#/$defs/n"}}`, "", "breaking not differs", "breaking not differs"},
		{"of itself", `{"properties":{"next":{"$ref":"#"},"v":{}}}`, `{"properties":{"next":{"$ref":"#"},"v":{"type":"string"}}}`, "/v", "breaking type", "ok type"},
	} {
		t.Run(c.name, func(t *testing.T) {
			old, new := parse(t, c.old), parse(t, c.new)
			for _, way := range []struct {
				changes []schemadiff.Change
				want    string
			}{{schemadiff.Compare(old, new), c.there}, {schemadiff.Compare(new, old), c.back}} {
				if way.want == "" {
					require.Empty(t, way.changes)
					continue
				}
				kind := map[bool]string{true: "breaking", false: "ok"}
				found := false
				for _, x := range way.changes {
					said := fmt.Sprintf("%s %s", kind[x.Breaking], x.Text)
					found = found || x.Path == c.path && len(said) >= len(way.want) && said[:len(way.want)] == way.want
				}
				require.True(t, found, "want %s at %q, got %v", way.want, c.path, way.changes)
			}
		})
	}
}

func TestParseRefuses(t *testing.T) {
	for _, text := range []string{`{`, `[]`, `{"type":"text"}`, `{"$ref":"http://example.com/x"}`, `{"$ref":"#/$defs/none"}`} {
		_, err := schemadiff.Parse([]byte(text))
		require.Error(t, err, text)
	}
}

// TestTypesThatNameEachOther: a schema that is small and grows without end when its
// references are put in is refused.
func TestTypesThatNameEachOther(t *testing.T) {
	t.Parallel()
	const types = 10
	defs, fields := map[string]any{}, map[string]any{}
	for i := range types {
		name := fmt.Sprint("t", i)
		fields[name] = map[string]any{"$ref": "#/$defs/" + name}
		defs[name] = map[string]any{"properties": fields}
	}
	text, err := json.Marshal(map[string]any{"$defs": defs, "$ref": "#/$defs/t0"})
	require.NoError(t, err)
	_, err = schemadiff.Parse(text)
	require.ErrorContains(t, err, "refer to each other in too many ways")
}
