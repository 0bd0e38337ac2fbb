// Package schemadiff finds the breaking changes between two versions of a JSON Schema.
//
// A change is breaking if the new schema may reject a payload that the old schema accepted, or
// if it removes a field that readers may use. A difference that the comparison does not
// understand is also reported as breaking, so that a person reviews it.
//
// A field that the old schema does not describe is assumed to be absent from old payloads.
// Otherwise no field could ever be added. If the old schema allowed undescribed fields, adding a
// field gets a warning.
//
// TestValidatorAgrees checks with random schemas that a compatible change never rejects an old
// payload. resolve.go expands references, and diff.go compares the results.
package schemadiff

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"reflect"
	"slices"
	"strings"
)

// Change is one difference between two schemas.
type Change struct {
	// Path locates the field in a payload. It is a JSON Pointer in which * stands for any element.
	// The empty path is the whole payload.
	Path     string `json:"path"`
	Breaking bool   `json:"breaking"`

	// Warning is true if the change is only compatible if no old payload has a field at Path.
	Warning bool   `json:"warning,omitempty"`
	Text    string `json:"text"`
}

// Compare returns the differences between two schemas, sorted by path.
func Compare(old, new Schema) []Change {
	d := &diff{}
	if reflect.DeepEqual(old, new) {
		return d.changes
	}

	switch {
	case old.dialect != new.dialect:
		d.breaking("", "$schema is %s now, it was %s: the same keywords may mean something else",
			new.dialect, old.dialect)
	case old.unclear != "" || new.unclear != "":
		d.breaking("", "%s: cannot compare the two schemas, so the change is treated as breaking",
			cmp.Or(old.unclear, new.unclear))
	default:
		d.schema("", old.root, new.root)
	}

	slices.SortStableFunc(d.changes, func(a, b Change) int { return strings.Compare(a.Path, b.Path) })
	return d.changes
}

// differ walks two schemas side by side, and collects their differences.
type diff struct {
	changes []Change

	// activeRefs is the stack of recursive references whose targets are being compared.
	within []string
}

func (d *diff) breaking(path, format string, args ...any) {
	d.changes = append(d.changes, Change{Path: path, Breaking: true, Text: fmt.Sprintf(format, args...)})
}

func (d *diff) harmless(path, format string, args ...any) {
	d.changes = append(d.changes, Change{Path: path, Text: fmt.Sprintf(format, args...)})
}

// compareSchemas compares the old and the new schema for one path. A schema is a map of
// keywords, true (which accepts everything) or false (which accepts nothing).
func (d *diff) schema(path string, old, new any) {
	switch {
	case same(old, new) || old == false:
		return
	case new == false:
		d.breaking(path, "nothing is allowed here any more")
		return
	}

	o, n := object(old), object(new)
	if n["unevaluatedProperties"] != nil || n["unevaluatedItems"] != nil {
		d.breaking(path, "cannot compare schemas with unevaluatedProperties or unevaluatedItems, "+
			"so the change is treated as breaking")
		return
	}

	// If both are the target of the same recursive reference, this call covers its nested uses too.
	if from, _ := o[cycle].(string); from != "" && from == n[cycle] {
		d.within = append(d.within, from)
		defer func() { d.within = d.within[:len(d.within)-1] }()
	}

	d.types(path, o, n)
	d.values(path, o, n)
	d.fields(path, o, n)
	for _, b := range bounds {
		d.bound(path, b, o, n)
	}

	hasItems := o["items"] != nil || n["items"] != nil
	if hasItems && !tuple(o) && !tuple(n) {
		d.schema(path+"/*", orTrue(o["items"]), orTrue(n["items"]))
	}
	d.rest(path, o, n)
}

// asObject returns the keywords of a schema, or nil for a boolean schema.
func object(schema any) map[string]any {
	m, _ := schema.(map[string]any)
	return m
}

// hasTupleItems reports whether "items" is a list of schemas, as drafts up to 2019-09 allow.
func tuple(schema map[string]any) bool {
	_, list := schema["items"].([]any)
	return list
}

// orTrue replaces a missing schema by true, which accepts everything.
func orTrue(schema any) any {
	if schema == nil {
		return true
	}
	return schema
}

var allTypes = []string{"null", "boolean", "number", "string", "array", "object"}

func typesOf(schema map[string]any) []string {
	switch t := schema["type"].(type) {
	case string:
		return []string{t}
	case []any:
		return texts(t)
	}
	return allTypes
}

func texts(list any) (out []string) {
	l, _ := list.([]any)
	for _, v := range l {
		s, _ := v.(string)
		out = append(out, s)
	}
	return out
}

func takes(types []string, t string) bool {
	return slices.Contains(types, t) || (t == "integer" && slices.Contains(types, "number"))
}

func (d *diff) types(path string, o, n map[string]any) {
	before, after := typesOf(o), typesOf(n)
	lost := slices.DeleteFunc(slices.Clone(before), func(t string) bool { return takes(after, t) })
	won := slices.DeleteFunc(slices.Clone(after), func(t string) bool { return takes(before, t) })

	if len(lost) > 0 {
		d.breaking(path, "type is narrowed: %s is not allowed any more, %s is",
			strings.Join(lost, " or "), strings.Join(after, " or "))
	} else if len(won) > 0 {
		d.harmless(path, "type is widened by %s: programs that know only the old schema may not expect it",
			strings.Join(won, " and "))
	}
}

// compareValues compares the values that "enum" and "const" allow.
func (d *diff) values(path string, o, n map[string]any) {
	before, limited := valuesOf(o)
	after, limits := valuesOf(n)

	switch {
	case limits && !limited:
		d.breaking(path, "only certain values are allowed now: %s", strings.Join(after, ", "))
	case limited && !limits:
		d.harmless(path, "any value is allowed now")
	default:
		for _, v := range before {
			if !slices.Contains(after, v) {
				d.breaking(path, "the value %s is not allowed any more", v)
			}
		}
		for _, v := range after {
			if !slices.Contains(before, v) {
				d.harmless(path, "the value %s is new: programs that know only the old schema may not expect it", v)
			}
		}
	}
}

// allowedValues returns the JSON of each value that "enum" and "const" allow. isRestricted is
// false if the schema has neither keyword.
func valuesOf(schema map[string]any) (values []string, limited bool) {
	list, limited := schema["enum"].([]any)
	for _, v := range list {
		b, _ := json.Marshal(v)
		values = append(values, string(b))
	}

	if v, ok := schema["const"]; ok {
		b, _ := json.Marshal(v)
		if !limited || slices.Contains(values, string(b)) {
			return []string{string(b)}, true
		}
		return nil, true // The constant is not in the enum, so no value satisfies both.
	}
	return values, limited
}

// fields compares the fields of an object.
func (d *diff) fields(path string, o, n map[string]any) {
	oldFields := object(o["properties"])
	newFields := object(n["properties"])

	for _, field := range slices.Sorted(maps.Keys(oldFields)) {
		if newField, isKept := newFields[field]; isKept {
			d.schema(fieldPath(path, field), oldFields[field], newField)
		} else {
			d.breaking(fieldPath(path, field), "field is removed: readers may use it")
		}
	}

	required := texts(n["required"])
	for _, field := range slices.Sorted(maps.Keys(newFields)) {
		if !hasKey(oldFields, field) {
			d.checkAddedField(fieldPath(path, field), o, newFields[field], slices.Contains(required, field))
		}
	}

	d.compareRequired(path, o, n)
	d.others(path, orTrue(o["additionalProperties"]), orTrue(n["additionalProperties"]))
}

// checkAddedField compares a new field's schema with the rules that the old object had for
// undescribed fields.
func (d *diff) checkAddedField(path string, oldObject map[string]any, fieldSchema any, isRequired bool) {
	if oldObject["patternProperties"] != nil {
		d.breaking(path, "field is added: patternProperties may have allowed something else there")
	}
	additional := oldObject["additionalProperties"]
	if len(object(additional)) > 0 {
		d.schema(path, additional, fieldSchema)
	}
	if isRequired {
		return // compareRequired reports the field.
	}

	d.changes = append(d.changes, Change{
		Path:    path,
		Warning: acceptsEverything(additional) && !acceptsEverything(fieldSchema),
		Text:    "optional field is added",
	})
}

// acceptsEverything reports whether a schema is missing, true or empty.
func acceptsEverything(schema any) bool { return len(object(schema)) == 0 && schema != false }

// compareRequired reports the fields that have become required or optional.
func (d *diff) compareRequired(path string, old, new map[string]any) {
	oldRequired := texts(old["required"])
	newRequired := texts(new["required"])

	for _, field := range newRequired {
		if slices.Contains(oldRequired, field) {
			continue
		}
		if hasKey(object(old["properties"]), field) {
			d.breaking(fieldPath(path, field), "field is required now: old events may not have it")
		} else {
			d.breaking(fieldPath(path, field), "required field is added: old events do not have it")
		}
	}

	for _, field := range oldRequired {
		if hasKey(object(new["properties"]), field) && !slices.Contains(newRequired, field) {
			d.harmless(fieldPath(path, field),
				"field is optional now: programs that know only the old schema may rely on it")
		}
	}
}

// fieldPath appends a field to a JSON Pointer.
func fieldPath(path, field string) string {
	return path + "/" + strings.NewReplacer("~", "~0", "/", "~1").Replace(field)
}

func hasKey(object map[string]any, key string) bool {
	_, ok := object[key]
	return ok
}

// others compares the rules for fields that the schema does not name.
func (d *diff) others(path string, old, new any) {
	switch {
	case old != false && new == false:
		d.breaking(path, "additionalProperties: fields that the schema does not name are not allowed any more")
	case old == false && new != false:
		d.harmless(path, "additionalProperties: other fields are allowed now")
	default:
		d.schema(path+"/*", old, new)
	}
}

// numericBound is a keyword that sets a minimum or a maximum.
type limit struct {
	keyword string
	sign    int // 1 for a maximum, -1 for a minimum
}

var bounds = []limit{{
	"minimum",
	-1,
}, {"exclusiveMinimum", -1}, {"minLength", -1}, {"minItems", -1}, {"minProperties", -1},
	{"maximum", 1}, {"exclusiveMaximum", 1}, {"maxLength", 1}, {"maxItems", 1}, {"maxProperties", 1}}

// compareBound reports a new or tighter bound as breaking, and a looser one as compatible.
func (d *diff) bound(path string, b limit, o, n map[string]any) {
	before, had := numberOf(o[b.keyword])
	after, has := numberOf(n[b.keyword])

	switch {
	case has && !had:
		d.breaking(path, "%s is %v now, there was none", b.keyword, n[b.keyword])
	case has && after.Cmp(before)*b.sign < 0:
		d.breaking(path, "%s is %v now, it was %v", b.keyword, n[b.keyword], o[b.keyword])
	case had && (!has || after.Cmp(before) != 0):
		d.harmless(path, "%s allows more now", b.keyword)
	}
}

func numberOf(value any) (*big.Rat, bool) {
	n, ok := value.(json.Number)
	if !ok {
		return nil, false
	}
	return new(big.Rat).SetString(string(n))
}

// handledKeywords have a comparison of their own, or need none.
var understood = append([]string{
	"type", "enum", "const", "properties", "required", "additionalProperties", "items",
}, silent...)

// annotationKeywords do not restrict a payload.
var silent = []string{
	"$schema", "$id", "id", "$defs", "definitions", "$anchor", "$comment", "title", "description",
	"default", "examples", "deprecated", "readOnly", "writeOnly", cycle,
}

// restrictingKeywords can only reject payloads, so removing one is always compatible.
var only = []string{
	"pattern", "format", "multipleOf", "uniqueItems", "not", "allOf", "anyOf", "oneOf",
	"dependentRequired", "propertyNames",
}

// compareOtherKeywords reports each changed keyword that has no comparison of its own. Such a
// change counts as breaking, unless it only removes a restriction.
func (d *diff) rest(path string, o, n map[string]any) {
	keys := map[string]any{}
	maps.Copy(keys, o)
	maps.Copy(keys, n)

	for _, key := range slices.Sorted(maps.Keys(keys)) {
		_, isNumber := keys[key].(json.Number) // In draft 4, exclusiveMinimum is a boolean.
		isBound := isNumber && slices.ContainsFunc(bounds, func(b limit) bool { return b.keyword == key })
		isTuple := key == "items" && (tuple(o) || tuple(n))
		isHandled := isBound || (slices.Contains(understood, key) && !isTuple)
		if isHandled || same(o[key], n[key]) {
			continue
		}

		isSameRef := key == "$ref" && o[key] == n[key]
		if isSameRef && slices.Contains(d.within, n[key].(string)) {
			continue // An enclosing call is comparing the reference's targets.
		}

		if !hasKey(n, key) && slices.Contains(only, key) {
			d.harmless(path, "%s is gone: more is allowed now", key)
		} else {
			d.breaking(path, "%s differs: cannot tell whether old events still match, "+
				"so the change is treated as breaking", key)
		}
	}
}
