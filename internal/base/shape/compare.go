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

// decodes reports whether s has a field, ignoring case as decoding does.
func (s Shape) decodes(path Path) bool {
	for name, field := range s {
		if strings.EqualFold(name, path[0]) && (len(path) == 1 || field.Shape.decodes(path[1:])) {
			return true
		}
	}
	return false
}

// Rename is a field that a type has lost, and one that it may have gained in its place.
type Rename struct{ Lost, Gained Path }

// Renames returns the possible renames between the recorded shapes of a type, oldest first, and s.
func (s Shape) Renames(recorded []Shape) (renames []Rename) {
	for i, old := range recorded {
		gainedFields := slices.DeleteFunc(s.Without(old), old.decodes)
		for _, lost := range slices.DeleteFunc(old.Without(s), s.decodes) {
			for _, gained := range gainedFields {
				// Two fields are unrelated if a release has had both, or if one was gone before the other came.
				hasBoth := func(other Shape) bool { return other.decodes(lost) && other.decodes(gained) }
				hasNeither := func(other Shape) bool { return !other.decodes(lost) && !other.decodes(gained) }
				if !slices.ContainsFunc(recorded, hasBoth) && !slices.ContainsFunc(recorded[i+1:], hasNeither) {
					renames = append(renames, Rename{lost, gained})
				}
			}
		}
	}
	return renames
}

// Affects reports whether a decoded payload has a value in the lost field, and lacks the gained one.
func (r Rename) Affects(payload any) bool {
	return r.Lost.HasValueIn(payload) && len(r.Gained.valuesIn(payload)) == 0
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
