package schemadiff

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"reflect"
	"slices"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

// Schema is a JSON Schema with its references expanded.
type Schema struct {
	root    any
	dialect string // the value of $schema

	// unsupportedReason is set if the schema has a keyword that changes how references resolve.
	unclear string
}

// Parse parses a JSON Schema. It fails if the schema is invalid, or refers to another document.
func Parse(document []byte) (Schema, error) {
	doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(document))
	if err != nil {
		return Schema{}, err
	}

	// Compile the schema only to validate it. The empty loader refuses external references.
	c := jsonschema.NewCompiler()
	c.UseLoader(jsonschema.SchemeURLLoader{})
	if err := c.AddResource("outlog:schema", doc); err != nil {
		return Schema{}, err
	}
	if _, err := c.Compile("outlog:schema"); err != nil {
		return Schema{}, err
	}

	s := Schema{dialect: "https://json-schema.org/draft/2020-12/schema"}
	if d, ok := object(doc)["$schema"].(string); ok {
		s.dialect = strings.TrimSuffix(d, "#")
	}

	e := expansion{
		root:   plain(doc),
		cycles: map[string]bool{},
		moves:  []string{"$id", "$schema", "$dynamicRef", "$recursiveRef"},
	}
	if strings.Contains(s.dialect, "draft-04") {
		e.moves = append(e.moves, "id")
	}
	for _, old := range []string{"draft-04", "draft-06", "draft-07"} {
		e.refAlone = e.refAlone || strings.Contains(s.dialect, old)
	}

	s.root, err = e.expand(e.root, nil)
	s.unclear = e.unclear
	return s, err
}

// normalizeNumbers returns a copy of a JSON value in which equal numbers have the same spelling.
func plain(value any) any {
	switch v := value.(type) {
	case json.Number:
		if r, ok := new(big.Rat).SetString(string(v)); ok {
			digits, _ := r.FloatPrec()
			return json.Number(r.FloatString(digits))
		}
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = plain(v[i])
		}
		return out
	case map[string]any:
		out := make(map[string]any, len(v))
		for k := range v {
			out[k] = plain(v[k])
		}
		return out
	}
	return value
}

// The value of these keywords is a schema, a list of schemas, or a map of schemas. Other
// keywords hold data, in which "$ref" is not a reference.
var (
	holdOne = []string{
		"items", "additionalItems", "additionalProperties", "contains", "propertyNames",
		"not", "if", "then", "else", "unevaluatedItems", "unevaluatedProperties",
	}
	holdList = []string{"items", "prefixItems", "allOf", "anyOf", "oneOf"}
	holdMap  = []string{"properties", "patternProperties", "dependentSchemas", "dependencies"}
)

// recursionMarker is a made-up keyword that marks the target of a recursive reference. Its value
// is the reference, which stays unexpanded.
const cycle = "(target of)"

// maxNodes bounds an expanded schema: types that refer to each other make it grow
// faster than exponentially.
const maxNodes = 300_000

// refExpander replaces the references in one schema document by their targets.
type expansion struct {
	root  any
	nodes int

	// ignoresRefSiblings is true up to draft 7, where the keywords next to a $ref have no meaning.
	refAlone bool

	// scopeKeywords change how references resolve, which the expander does not support.
	moves   []string
	cycles  map[string]bool
	unclear string
}

// expand returns a copy of schema in which references are replaced by their targets. refStack
// holds the references that are being expanded. Another use of one of them is recursive, and
// stays.
func (e *expansion) expand(schema any, through []string) (any, error) {
	e.nodes++
	if e.nodes > maxNodes {
		return nil, fmt.Errorf("its types refer to each other in too many ways: "+
			"expanding the references gives more than %d parts", maxNodes)
	}
	in, ok := schema.(map[string]any)
	if !ok {
		return schema, nil // The schema is true or false.
	}
	e.detectUnsupported(in)

	n := maps.Clone(in)
	if ref, ok := n["$ref"].(string); ok {
		if e.refAlone {
			n = isolateRef(ref, n)
		}
		if !slices.Contains(through, ref) {
			return e.follow(ref, n, through)
		}
		e.cycles[ref] = true
	}

	for key, value := range n {
		var err error
		switch v := value.(type) {
		case []any:
			if slices.Contains(holdList, key) {
				n[key], err = e.list(v, through)
			}
		case map[string]any:
			if slices.Contains(holdMap, key) {
				n[key], err = e.named(v, through)
			} else if slices.Contains(holdOne, key) {
				n[key], err = e.expand(v, through)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return n, nil
}

// detectUnsupported sets unsupportedReason if schema has a dynamic reference, or if it is a
// subschema with its own id or dialect.
func (e *expansion) detectUnsupported(schema map[string]any) {
	isRoot := reflect.ValueOf(schema).Pointer() == reflect.ValueOf(e.root).Pointer()
	for _, keyword := range e.moves {
		_, isPresent := schema[keyword].(string)
		isDynamicRef := strings.HasSuffix(keyword, "Ref")
		if isPresent && (isDynamicRef || !isRoot) {
			e.unclear = "it has " + keyword + " inside"
		}
	}
}

// isolateRef moves the siblings of a $ref below a made-up keyword, so that any change to them
// counts as breaking. Old drafts ignore such siblings, but the validator applies some of them
// anyway.
func isolateRef(ref string, schema map[string]any) map[string]any {
	siblings := maps.Clone(schema)
	maps.DeleteFunc(siblings, func(key string, _ any) bool {
		return key == "$ref" || slices.Contains(silent, key)
	})

	isolated := map[string]any{"$ref": ref}
	if len(siblings) > 0 {
		isolated["a keyword next to $ref"] = siblings
	}
	return isolated
}

func (e *expansion) list(schemas []any, through []string) (_ []any, err error) {
	out := make([]any, len(schemas))
	for i := range schemas {
		if out[i], err = e.expand(schemas[i], through); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (e *expansion) named(schemas map[string]any, through []string) (_ map[string]any, err error) {
	out := make(map[string]any, len(schemas))
	for name := range schemas {
		if out[name], err = e.expand(schemas[name], through); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// expandRef expands a schema that has a $ref. Both the target and the sibling keywords apply, so
// it merges them if that is safe, and otherwise adds the target to "allOf".
func (e *expansion) follow(ref string, schema map[string]any, through []string) (any, error) {
	found, err := lookUp(e.root, ref)
	if err != nil {
		return nil, err
	}
	target, err := e.expand(found, append(slices.Clone(through), ref))
	if err != nil {
		return nil, err
	}

	delete(schema, "$ref")
	expanded, err := e.expand(schema, through)
	if err != nil {
		return nil, err
	}
	beside := object(expanded)

	t, ok := target.(map[string]any)
	if !ok { // The target is true or false.
		if target == true && len(beside) > 0 {
			return beside, nil
		}
		return target, nil
	}

	if e.cycles[ref] {
		t = maps.Clone(t)
		t[cycle] = ref
	}
	if apart(t, beside) {
		joined := maps.Clone(t)
		maps.Copy(joined, beside)
		return joined, nil
	}

	all, _ := beside["allOf"].([]any)
	beside["allOf"] = append(slices.Clone(all), t)
	return beside, nil
}

// dependentKeywords lists the groups of keywords that affect each other within one schema.
var together = [][]string{{
	"properties",
	"patternProperties",
	"additionalProperties",
}, {"items", "prefixItems", "additionalItems"},
	{"if", "then", "else"}, {"contains", "minContains", "maxContains"}}

// apart reports whether the keywords of two schemas keep their meaning when merged into one.
func apart(a, b map[string]any) bool {
	for key := range b {
		isDuplicate := hasKey(a, key) && !slices.Contains(silent, key)
		if isDuplicate || strings.HasPrefix(key, "unevaluated") {
			return false
		}
	}

	for _, group := range together {
		if hasAnyKey(a, group...) && hasAnyKey(b, group...) {
			return false
		}
	}

	// These two keywords depend on all the others in their schema.
	return len(b) == 0 || !hasAnyKey(a, "unevaluatedProperties", "unevaluatedItems")
}

func hasAnyKey(object map[string]any, keys ...string) bool {
	return slices.ContainsFunc(keys, func(key string) bool { return hasKey(object, key) })
}

// resolvePointer returns the target of a reference of the form #/a/b.
func lookUp(root any, ref string) (any, error) {
	path, isLocal := strings.CutPrefix(ref, "#")
	isPointer := path == "" || path[0] == '/'
	if !isLocal || !isPointer {
		return nil, fmt.Errorf("reference %q: only those of the form #/$defs/name are understood", ref)
	}

	node := root
	for _, token := range strings.Split(path, "/")[1:] {
		token = strings.NewReplacer("~1", "/", "~0", "~").Replace(token)
		m, ok := node.(map[string]any)
		if !ok || m[token] == nil {
			return nil, fmt.Errorf("reference %q leads nowhere", ref)
		}
		node = m[token]
	}
	return node, nil
}

// isUnchanged reports whether two subschemas are equal and self-contained. Equality alone is not
// enough, because the target of a recursive reference may have changed.
func same(a, b any) bool { return reflect.DeepEqual(a, b) && !refersOut(a, nil) }

// hasOuterRef reports whether node contains an unexpanded reference to a target outside node.
// innerRefs lists the references whose targets the walk has entered.
func refersOut(node any, within []string) bool {
	switch n := node.(type) {
	case []any:
		return slices.ContainsFunc(n, func(e any) bool { return refersOut(e, within) })
	case map[string]any:
		if ref, ok := n[cycle].(string); ok {
			within = append(slices.Clone(within), ref)
		}
		if ref, ok := n["$ref"].(string); ok && !slices.Contains(within, ref) {
			return true
		}
		for _, e := range n {
			if refersOut(e, within) {
				return true
			}
		}
	}
	return false
}
