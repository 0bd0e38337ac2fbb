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
	unsupportedReason string
}

// Parse parses a JSON Schema. It fails if the schema is invalid, or refers to another document.
func Parse(document []byte) (Schema, error) {
	doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(document))
	if err != nil {
		return Schema{}, err
	}

	// Compile the schema only to validate it. The empty loader refuses external references.
	compiler := jsonschema.NewCompiler()
	compiler.UseLoader(jsonschema.SchemeURLLoader{})
	if err := compiler.AddResource("outlog:schema", doc); err != nil {
		return Schema{}, err
	}
	if _, err := compiler.Compile("outlog:schema"); err != nil {
		return Schema{}, err
	}

	schema := Schema{dialect: "https://json-schema.org/draft/2020-12/schema"}
	if dialect, ok := asObject(doc)["$schema"].(string); ok {
		schema.dialect = strings.TrimSuffix(dialect, "#")
	}

	expander := refExpander{
		root:          normalizeNumbers(doc),
		recursiveRefs: map[string]bool{},
		scopeKeywords: []string{"$id", "$schema", "$dynamicRef", "$recursiveRef"},
	}
	if strings.Contains(schema.dialect, "draft-04") {
		expander.scopeKeywords = append(expander.scopeKeywords, "id")
	}
	for _, draft := range []string{"draft-04", "draft-06", "draft-07"} {
		expander.ignoresRefSiblings = expander.ignoresRefSiblings || strings.Contains(schema.dialect, draft)
	}

	schema.root, err = expander.expand(expander.root, nil)
	schema.unsupportedReason = expander.unsupportedReason
	return schema, err
}

// normalizeNumbers returns a copy of a JSON value in which equal numbers have the same spelling.
func normalizeNumbers(value any) any {
	switch v := value.(type) {
	case json.Number:
		if r, ok := new(big.Rat).SetString(string(v)); ok {
			digits, _ := r.FloatPrec()
			return json.Number(r.FloatString(digits))
		}
	case []any:
		out := make([]any, len(v))
		for i := range v {
			out[i] = normalizeNumbers(v[i])
		}
		return out
	case map[string]any:
		out := make(map[string]any, len(v))
		for k := range v {
			out[k] = normalizeNumbers(v[k])
		}
		return out
	}
	return value
}

// The value of these keywords is a schema, a list of schemas, or a map of schemas. Other
// keywords hold data, in which "$ref" is not a reference.
var (
	schemaKeywords = []string{
		"items", "additionalItems", "additionalProperties", "contains", "propertyNames",
		"not", "if", "then", "else", "unevaluatedItems", "unevaluatedProperties",
	}
	schemaListKeywords = []string{"items", "prefixItems", "allOf", "anyOf", "oneOf"}
	schemaMapKeywords  = []string{"properties", "patternProperties", "dependentSchemas", "dependencies"}
)

// recursionMarker is a made-up keyword that marks the target of a recursive reference. Its value
// is the reference, which stays unexpanded.
const recursionMarker = "(target of)"

// maxNodes bounds an expanded schema: types that refer to each other make it grow
// faster than exponentially.
const maxNodes = 300_000

// refExpander replaces the references in one schema document by their targets.
type refExpander struct {
	root      any
	nodeCount int

	// ignoresRefSiblings is true up to draft 7, where the keywords next to a $ref have no meaning.
	ignoresRefSiblings bool

	// scopeKeywords change how references resolve, which the expander does not support.
	scopeKeywords     []string
	recursiveRefs     map[string]bool
	unsupportedReason string
}

// expand returns a copy of schema in which references are replaced by their targets. refStack
// holds the references that are being expanded. Another use of one of them is recursive, and
// stays.
func (e *refExpander) expand(schema any, refStack []string) (any, error) {
	e.nodeCount++
	if e.nodeCount > maxNodes {
		return nil, fmt.Errorf("its types refer to each other in too many ways: "+
			"expanding the references gives more than %d parts", maxNodes)
	}
	original, ok := schema.(map[string]any)
	if !ok {
		return schema, nil // The schema is true or false.
	}
	e.detectUnsupported(original)

	result := maps.Clone(original)
	if ref, ok := result["$ref"].(string); ok {
		if e.ignoresRefSiblings {
			result = isolateRef(ref, result)
		}
		if !slices.Contains(refStack, ref) {
			return e.expandRef(ref, result, refStack)
		}
		e.recursiveRefs[ref] = true
	}

	for key, value := range result {
		var err error
		switch v := value.(type) {
		case []any:
			if slices.Contains(schemaListKeywords, key) {
				result[key], err = e.expandList(v, refStack)
			}
		case map[string]any:
			if slices.Contains(schemaMapKeywords, key) {
				result[key], err = e.expandMap(v, refStack)
			} else if slices.Contains(schemaKeywords, key) {
				result[key], err = e.expand(v, refStack)
			}
		}
		if err != nil {
			return nil, err
		}
	}
	return result, nil
}

// detectUnsupported sets unsupportedReason if schema has a dynamic reference, or if it is a
// subschema with its own id or dialect.
func (e *refExpander) detectUnsupported(schema map[string]any) {
	isRoot := reflect.ValueOf(schema).Pointer() == reflect.ValueOf(e.root).Pointer()
	for _, keyword := range e.scopeKeywords {
		_, isPresent := schema[keyword].(string)
		isDynamicRef := strings.HasSuffix(keyword, "Ref")
		if isPresent && (isDynamicRef || !isRoot) {
			e.unsupportedReason = "it has " + keyword + " inside"
		}
	}
}

// isolateRef handles a $ref with sibling keywords in drafts up to 7. Those drafts ignore the
// siblings, but the validator applies some anyway, so their effect is uncertain. isolateRef moves
// them below a made-up keyword, because any change to an unknown keyword counts as breaking.
func isolateRef(ref string, schema map[string]any) map[string]any {
	siblings := maps.Clone(schema)
	maps.DeleteFunc(siblings, func(key string, _ any) bool {
		return key == "$ref" || slices.Contains(annotationKeywords, key)
	})

	isolated := map[string]any{"$ref": ref}
	if len(siblings) > 0 {
		isolated["a keyword next to $ref"] = siblings
	}
	return isolated
}

func (e *refExpander) expandList(schemas []any, refStack []string) (_ []any, err error) {
	out := make([]any, len(schemas))
	for i := range schemas {
		if out[i], err = e.expand(schemas[i], refStack); err != nil {
			return nil, err
		}
	}
	return out, nil
}

func (e *refExpander) expandMap(schemas map[string]any, refStack []string) (_ map[string]any, err error) {
	out := make(map[string]any, len(schemas))
	for name := range schemas {
		if out[name], err = e.expand(schemas[name], refStack); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// expandRef expands a schema that has a $ref. Both the target and the sibling keywords apply, so
// it merges them if that is safe, and otherwise adds the target to "allOf".
func (e *refExpander) expandRef(ref string, schema map[string]any, refStack []string) (any, error) {
	rawTarget, err := resolvePointer(e.root, ref)
	if err != nil {
		return nil, err
	}
	target, err := e.expand(rawTarget, append(slices.Clone(refStack), ref))
	if err != nil {
		return nil, err
	}

	delete(schema, "$ref")
	expanded, err := e.expand(schema, refStack)
	if err != nil {
		return nil, err
	}
	siblings := asObject(expanded)

	targetObject, ok := target.(map[string]any)
	if !ok { // The target is true or false.
		if target == true && len(siblings) > 0 {
			return siblings, nil
		}
		return target, nil
	}

	// The target contains this same $ref, unexpanded. Mark what that inner reference points to.
	if e.recursiveRefs[ref] {
		targetObject = maps.Clone(targetObject)
		targetObject[recursionMarker] = ref
	}
	if canMerge(targetObject, siblings) {
		merged := maps.Clone(targetObject)
		maps.Copy(merged, siblings)
		return merged, nil
	}

	allOf, _ := siblings["allOf"].([]any)
	siblings["allOf"] = append(slices.Clone(allOf), targetObject)
	return siblings, nil
}

// dependentKeywords lists the groups of keywords that affect each other within one schema.
var dependentKeywords = [][]string{
	{"properties", "patternProperties", "additionalProperties"},
	{"items", "prefixItems", "additionalItems"},
	{"if", "then", "else"},
	{"contains", "minContains", "maxContains"},
}

// canMerge reports whether the keywords of two schemas keep their meaning when merged into one.
func canMerge(a, b map[string]any) bool {
	for key := range b {
		isDuplicate := hasKey(a, key) && !slices.Contains(annotationKeywords, key)
		if isDuplicate || strings.HasPrefix(key, "unevaluated") {
			return false
		}
	}

	for _, group := range dependentKeywords {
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
func resolvePointer(root any, ref string) (any, error) {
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
func isUnchanged(a, b any) bool { return reflect.DeepEqual(a, b) && !hasOuterRef(a, nil) }

// hasOuterRef reports whether node depends on a schema outside itself, through a recursive $ref
// that could not be expanded. innerRefs lists the references whose targets were found on the way
// down, and so are inside. The first caller passes nil.
func hasOuterRef(node any, innerRefs []string) bool {
	switch n := node.(type) {
	case []any:
		return slices.ContainsFunc(n, func(child any) bool { return hasOuterRef(child, innerRefs) })
	case map[string]any:
		if ref, ok := n[recursionMarker].(string); ok {
			innerRefs = append(slices.Clone(innerRefs), ref)
		}
		if ref, ok := n["$ref"].(string); ok && !slices.Contains(innerRefs, ref) {
			return true
		}
		for _, child := range n {
			if hasOuterRef(child, innerRefs) {
				return true
			}
		}
	}
	return false
}
