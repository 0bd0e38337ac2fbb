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
	d := &differ{}
	if reflect.DeepEqual(old, new) {
		return d.changes
	}

	switch {
	case old.dialect != new.dialect:
		d.addBreaking("", "$schema is %s now, it was %s: the same keywords may mean something else",
			new.dialect, old.dialect)
	case old.unsupportedReason != "" || new.unsupportedReason != "":
		d.addBreaking("", "%s: cannot compare the two schemas, so the change is treated as breaking",
			cmp.Or(old.unsupportedReason, new.unsupportedReason))
	default:
		d.compareSchemas("", old.root, new.root)
	}

	slices.SortStableFunc(d.changes, func(a, b Change) int { return strings.Compare(a.Path, b.Path) })
	return d.changes
}

// differ walks two schemas side by side, and collects their differences.
type differ struct {
	changes []Change

	// activeRefs is the stack of recursive references whose targets are being compared.
	activeRefs []string
}

func (d *differ) addBreaking(path, format string, args ...any) {
	d.changes = append(d.changes, Change{Path: path, Breaking: true, Text: fmt.Sprintf(format, args...)})
}

func (d *differ) addCompatible(path, format string, args ...any) {
	d.changes = append(d.changes, Change{Path: path, Text: fmt.Sprintf(format, args...)})
}

// compareSchemas compares the old and the new schema for one path. A schema is a map of
// keywords, true (which accepts everything) or false (which accepts nothing).
func (d *differ) compareSchemas(path string, oldSchema, newSchema any) {
	switch {
	case isUnchanged(oldSchema, newSchema) || oldSchema == false:
		return
	case newSchema == false:
		d.addBreaking(path, "nothing is allowed here any more")
		return
	}

	old, new := asObject(oldSchema), asObject(newSchema)
	if new["unevaluatedProperties"] != nil || new["unevaluatedItems"] != nil {
		d.addBreaking(path, "cannot compare schemas with unevaluatedProperties or unevaluatedItems, "+
			"so the change is treated as breaking")
		return
	}

	// A recursive schema refers to itself further down. Remember that it is being compared here, so
	// that those inner references are not reported as differences.
	if ref, _ := old[recursionMarker].(string); ref != "" && ref == new[recursionMarker] {
		d.activeRefs = append(d.activeRefs, ref)
		defer func() { d.activeRefs = d.activeRefs[:len(d.activeRefs)-1] }()
	}

	d.compareTypes(path, old, new)
	d.compareValues(path, old, new)
	d.compareFields(path, old, new)
	for _, bound := range numericBounds {
		d.compareBound(path, bound, old, new)
	}

	hasItems := old["items"] != nil || new["items"] != nil
	if hasItems && !hasTupleItems(old) && !hasTupleItems(new) {
		d.compareSchemas(path+"/*", orTrue(old["items"]), orTrue(new["items"]))
	}
	d.compareOtherKeywords(path, old, new)
}

// asObject returns the keywords of a schema, or nil for a boolean schema.
func asObject(schema any) map[string]any {
	m, _ := schema.(map[string]any)
	return m
}

// hasTupleItems reports whether "items" is a list of schemas, as drafts up to 2019-09 allow.
func hasTupleItems(schema map[string]any) bool {
	_, isList := schema["items"].([]any)
	return isList
}

// orTrue replaces a missing schema by true, which accepts everything.
func orTrue(schema any) any {
	if schema == nil {
		return true
	}
	return schema
}

var allTypes = []string{"null", "boolean", "number", "string", "array", "object"}

// allowedTypes returns the JSON types that a schema's keyword "type" allows.
func allowedTypes(schema map[string]any) []string {
	switch t := schema["type"].(type) {
	case string:
		return []string{t}
	case []any:
		return asStrings(t)
	}
	return allTypes
}

func asStrings(list any) (out []string) {
	values, _ := list.([]any)
	for _, v := range values {
		s, _ := v.(string)
		out = append(out, s)
	}
	return out
}

func allowsType(types []string, t string) bool {
	return slices.Contains(types, t) || (t == "integer" && slices.Contains(types, "number"))
}

// compareTypes reports a removed JSON type as breaking, and otherwise an added one as compatible.
func (d *differ) compareTypes(path string, old, new map[string]any) {
	oldTypes, newTypes := allowedTypes(old), allowedTypes(new)
	removed := slices.DeleteFunc(slices.Clone(oldTypes), func(t string) bool { return allowsType(newTypes, t) })
	added := slices.DeleteFunc(slices.Clone(newTypes), func(t string) bool { return allowsType(oldTypes, t) })

	if len(removed) > 0 {
		d.addBreaking(path, "type is narrowed: %s is not allowed any more, %s is",
			strings.Join(removed, " or "), strings.Join(newTypes, " or "))
	} else if len(added) > 0 {
		d.addCompatible(path, "type is widened by %s: programs that know only the old schema may not expect it",
			strings.Join(added, " and "))
	}
}

// compareValues compares the values that "enum" and "const" allow.
func (d *differ) compareValues(path string, old, new map[string]any) {
	oldValues, wasRestricted := allowedValues(old)
	newValues, isRestricted := allowedValues(new)

	switch {
	case isRestricted && !wasRestricted:
		d.addBreaking(path, "only certain values are allowed now: %s", strings.Join(newValues, ", "))
	case wasRestricted && !isRestricted:
		d.addCompatible(path, "any value is allowed now")
	default:
		for _, v := range oldValues {
			if !slices.Contains(newValues, v) {
				d.addBreaking(path, "the value %s is not allowed any more", v)
			}
		}
		for _, v := range newValues {
			if !slices.Contains(oldValues, v) {
				d.addCompatible(path, "the value %s is new: programs that know only the old schema may not expect it", v)
			}
		}
	}
}

// allowedValues returns the JSON of each value that "enum" and "const" allow. isRestricted is
// false if the schema has neither keyword.
func allowedValues(schema map[string]any) (values []string, isRestricted bool) {
	list, isRestricted := schema["enum"].([]any)
	for _, v := range list {
		encoded, _ := json.Marshal(v)
		values = append(values, string(encoded))
	}

	if v, ok := schema["const"]; ok {
		encoded, _ := json.Marshal(v)
		if !isRestricted || slices.Contains(values, string(encoded)) {
			return []string{string(encoded)}, true
		}
		return nil, true // The constant is not in the enum, so no value satisfies both.
	}
	return values, isRestricted
}

// compareFields compares the fields of an object.
func (d *differ) compareFields(path string, old, new map[string]any) {
	oldFields := asObject(old["properties"])
	newFields := asObject(new["properties"])

	for _, field := range slices.Sorted(maps.Keys(oldFields)) {
		if newField, isKept := newFields[field]; isKept {
			d.compareSchemas(fieldPath(path, field), oldFields[field], newField)
		} else {
			d.addBreaking(fieldPath(path, field), "field is removed: readers may use it")
		}
	}

	required := asStrings(new["required"])
	for _, field := range slices.Sorted(maps.Keys(newFields)) {
		if !hasKey(oldFields, field) {
			d.checkAddedField(fieldPath(path, field), old, newFields[field], slices.Contains(required, field))
		}
	}

	d.compareRequired(path, old, new)
	d.compareAdditionalProperties(path, orTrue(old["additionalProperties"]), orTrue(new["additionalProperties"]))
}

// checkAddedField reports a field that only the new schema describes. Old payloads may already have
// a field of that name, as far as patternProperties or additionalProperties allowed it. If they
// allowed any value and the new field does not, the change gets a warning.
func (d *differ) checkAddedField(path string, oldObject map[string]any, fieldSchema any, isRequired bool) {
	if oldObject["patternProperties"] != nil {
		d.addBreaking(path, "field is added: patternProperties may have allowed something else there")
	}
	additional := oldObject["additionalProperties"]
	if len(asObject(additional)) > 0 {
		d.compareSchemas(path, additional, fieldSchema)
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
func acceptsEverything(schema any) bool { return len(asObject(schema)) == 0 && schema != false }

// compareRequired reports the fields that have become required or optional.
func (d *differ) compareRequired(path string, old, new map[string]any) {
	oldRequired := asStrings(old["required"])
	newRequired := asStrings(new["required"])

	for _, field := range newRequired {
		if slices.Contains(oldRequired, field) {
			continue
		}
		if hasKey(asObject(old["properties"]), field) {
			d.addBreaking(fieldPath(path, field), "field is required now: old events may not have it")
		} else {
			d.addBreaking(fieldPath(path, field), "required field is added: old events do not have it")
		}
	}

	for _, field := range oldRequired {
		if hasKey(asObject(new["properties"]), field) && !slices.Contains(newRequired, field) {
			d.addCompatible(fieldPath(path, field),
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

// compareAdditionalProperties compares the rules for fields that the schema does not name.
func (d *differ) compareAdditionalProperties(path string, old, new any) {
	switch {
	case old != false && new == false:
		d.addBreaking(path, "additionalProperties: fields that the schema does not name are not allowed any more")
	case old == false && new != false:
		d.addCompatible(path, "additionalProperties: other fields are allowed now")
	default:
		d.compareSchemas(path+"/*", old, new)
	}
}

// numericBound is a keyword that sets a minimum or a maximum.
type numericBound struct {
	keyword string
	sign    int // 1 for a maximum, -1 for a minimum
}

var numericBounds = []numericBound{
	{"minimum", -1}, {"exclusiveMinimum", -1}, {"minLength", -1}, {"minItems", -1}, {"minProperties", -1},
	{"maximum", 1}, {"exclusiveMaximum", 1}, {"maxLength", 1}, {"maxItems", 1}, {"maxProperties", 1},
}

// compareBound reports a new or tighter bound as breaking, and a looser one as compatible.
func (d *differ) compareBound(path string, bound numericBound, old, new map[string]any) {
	oldLimit, hadLimit := asNumber(old[bound.keyword])
	newLimit, hasLimit := asNumber(new[bound.keyword])

	// A lower maximum (sign 1) is tighter, and so is a higher minimum (sign -1).
	isTighter := hadLimit && hasLimit && newLimit.Cmp(oldLimit)*bound.sign < 0

	switch {
	case hasLimit && !hadLimit:
		d.addBreaking(path, "%s is %v now, there was none", bound.keyword, new[bound.keyword])
	case isTighter:
		d.addBreaking(path, "%s is %v now, it was %v", bound.keyword, new[bound.keyword], old[bound.keyword])
	case hadLimit && (!hasLimit || newLimit.Cmp(oldLimit) != 0):
		d.addCompatible(path, "%s allows more now", bound.keyword)
	}
}

func asNumber(value any) (*big.Rat, bool) {
	n, ok := value.(json.Number)
	if !ok {
		return nil, false
	}
	return new(big.Rat).SetString(string(n))
}

// handledKeywords have a comparison of their own, or need none.
var handledKeywords = append([]string{
	"type", "enum", "const", "properties", "required", "additionalProperties", "items",
}, annotationKeywords...)

// annotationKeywords do not restrict a payload.
var annotationKeywords = []string{
	"$schema", "$id", "id", "$defs", "definitions", "$anchor", "$comment", "title", "description",
	"default", "examples", "deprecated", "readOnly", "writeOnly", recursionMarker,
}

// restrictingKeywords can only reject payloads, so removing one is always compatible.
var restrictingKeywords = []string{
	"pattern", "format", "multipleOf", "uniqueItems", "not", "allOf", "anyOf", "oneOf",
	"dependentRequired", "propertyNames",
}

// compareOtherKeywords is the fallback for keywords whose values this package cannot compare, such
// as "pattern" or "oneOf". Any change counts as breaking, unless it only removes a restriction.
func (d *differ) compareOtherKeywords(path string, old, new map[string]any) {
	keywords := map[string]any{}
	maps.Copy(keywords, old)
	maps.Copy(keywords, new)

	for _, key := range slices.Sorted(maps.Keys(keywords)) {
		_, isNumber := keywords[key].(json.Number) // In draft 4, exclusiveMinimum is a boolean.
		isBound := isNumber && slices.ContainsFunc(numericBounds, func(bound numericBound) bool {
			return bound.keyword == key
		})
		isTuple := key == "items" && (hasTupleItems(old) || hasTupleItems(new))
		isHandled := isBound || (slices.Contains(handledKeywords, key) && !isTuple)
		if isHandled || isUnchanged(old[key], new[key]) {
			continue
		}

		isSameRef := key == "$ref" && old[key] == new[key]
		if isSameRef && slices.Contains(d.activeRefs, new[key].(string)) {
			continue // An enclosing call is comparing the reference's targets.
		}

		if !hasKey(new, key) && slices.Contains(restrictingKeywords, key) {
			d.addCompatible(path, "%s is gone: more is allowed now", key)
		} else {
			d.addBreaking(path, "%s differs: cannot tell whether old events still match, "+
				"so the change is treated as breaking", key)
		}
	}
}
