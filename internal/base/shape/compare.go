package shape

import (
	"maps"
	"slices"
	"strings"
)

// Path names a field, beginning at the outermost object. It passes through lists.
type Path []string

func (p Path) String() string { return strings.Join(p, ".") }

// Without returns the outermost fields of s that other lacks. It compares only where both have a struct.
func (s Shape) Without(other Shape) (paths []Path) {
	if s == nil || other == nil || s.IsStruct() != other.IsStruct() {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(s)) {
		if !other.Has(name) {
			paths = append(paths, Path{name})
			continue
		}
		for _, below := range s[name].Shape.Without(other[name].Shape) {
			paths = append(paths, append(Path{name}, below...))
		}
	}
	return paths
}

// HasValueIn reports whether a decoded payload has a value in this field that is not empty.
func (p Path) HasValueIn(payload any) bool {
	return slices.ContainsFunc(p.valuesIn(payload), func(value any) bool { return !IsEmpty(value) })
}

func (p Path) valuesIn(value any) (found []any) {
	if len(p) == 0 {
		return []any{value}
	}

	switch value := value.(type) {
	case []any:
		for _, element := range value {
			found = append(found, p.valuesIn(element)...)
		}
	case map[string]any:
		for key, member := range value {
			if p[0] == AnyKey || strings.EqualFold(key, p[0]) {
				found = append(found, p[1:].valuesIn(member)...)
			}
		}
	}
	return found
}

// IsEmpty reports whether a decoded JSON value is one that Go writes for a zero value or an empty list.
func IsEmpty(value any) bool {
	const zeroTime = "0001-01-01T00:00:00Z"

	switch value := value.(type) {
	case []any:
		return len(value) == 0
	case map[string]any:
		for _, member := range value {
			if !IsEmpty(member) {
				return false
			}
		}
		return true
	}
	return value == nil || value == false || value == 0.0 || value == "" || value == zeroTime
}
