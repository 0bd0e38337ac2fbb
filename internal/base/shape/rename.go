package shape

import (
	"encoding/json"
	"encoding/json/jsontext"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Rename is a field that a type has lost, and one that it may have gained in its place.
type Rename struct {
	Lost, Gained Path

	hadBoth    bool          // A release has had both fields, so they may well be unrelated.
	gainedKind jsontext.Kind // set if hadBoth
}

// Renames returns the possible renames between the recorded shapes of a type, oldest first, and s, which is a result
// of Decoded.
func (s Shape) Renames(recorded []Shape) (renames []Rename) {
	for i, old := range slices.Backward(recorded) {
		laterRenames := renames
		gainedFields := s.notDecodedBy(old)
		for _, lost := range old.notDecodedBy(s) {
			for _, gained := range gainedFields {
				mayBeRename, hadBoth := mayReplace(recorded[i+1:], lost, gained), anyHasBoth(recorded, lost, gained)

				// The field may have had another name in between.
				for _, second := range laterRenames {
					if !mayBeRename && slices.Equal(second.Gained, gained) && !old.decodes(second.Lost) {
						mayBeRename = mayReplace(recorded[i+1:], lost, second.Lost)
						hadBoth = second.hadBoth || anyHasBoth(recorded, lost, second.Lost)
					}
				}

				field, _ := s.find(gained)
				if mayBeRename && !hadBoth {
					renames = append(renames, Rename{Lost: lost, Gained: gained})
				} else if mayBeRename && !field.IsOptional {
					renames = append(renames, Rename{Lost: lost, Gained: gained, hadBoth: true, gainedKind: field.member.kind()})
				}
			}
		}
	}
	return renames
}

// mayReplace is false if one field was gone before the other came, in the shapes after one that has only the first.
func mayReplace(later []Shape, lost, gained Path) bool {
	for _, other := range later {
		if other.decodes(gained) {
			return true
		}
		if !other.decodes(lost) {
			return false
		}
	}
	return true
}

func anyHasBoth(shapes []Shape, lost, gained Path) bool {
	return slices.ContainsFunc(shapes, func(other Shape) bool { return other.decodes(lost) && other.decodes(gained) })
}

// Affects reports whether a decoded payload has a value in the lost field, and lacks the gained one.
func (r Rename) Affects(payload any) bool {
	if len(r.Gained.valuesIn(payload)) > 0 {
		return false
	}
	if !r.hadBoth {
		return r.Lost.HasValueIn(payload)
	}

	// A release with both fields writes no gained field either if the list or the object around it is empty.
	parent := r.Gained[:len(r.Gained)-1]
	return parent.HasValueIn(payload) && slices.ContainsFunc(r.Lost.valuesIn(payload), r.fitsGained)
}

func (r Rename) fitsGained(value any) bool {
	return !IsEmpty(value) && (r.gainedKind == unknownKind || r.gainedKind == kindOf(value))
}

// notDecodedBy is Without, but ignores the case of names, as decoding does.
func (s Shape) notDecodedBy(other Shape) (paths []Path) {
	if s == nil || other == nil || s.IsStruct() != other.IsStruct() {
		return nil
	}

	for _, name := range slices.Sorted(maps.Keys(s)) {
		match, isDecoded := other.find(Path{name})
		if !isDecoded {
			paths = append(paths, Path{name})
			continue
		}
		for _, below := range s[name].Shape.notDecodedBy(match.Shape) {
			paths = append(paths, append(Path{name}, below...))
		}
	}
	return paths
}

func (s Shape) decodes(path Path) bool {
	_, found := s.find(path)
	return found
}

// find returns the field into which a path decodes. It prefers the exact name, and otherwise ignores case.
func (s Shape) find(path Path) (field Field, found bool) {
	name := path[0]
	if !s.Has(name) {
		names := slices.Sorted(maps.Keys(s))
		i := slices.IndexFunc(names, func(other string) bool { return strings.EqualFold(other, name) })
		if i < 0 {
			return Field{}, false
		}
		name = names[i]
	}

	if len(path) == 1 {
		return s[name], true
	}
	return s[name].Shape.find(path[1:])
}

// unknownKind is that of null, which is all that the zero value of an interface shows.
const unknownKind = jsontext.KindNull

// kind returns the kind of JSON value that a member has. It encodes an empty value to find out.
func (m *Member) kind() jsontext.Kind {
	sample := reflect.New(withoutPointer(m.Type)).Elem()
	switch sample.Kind() {
	case reflect.Slice:
		sample.Set(reflect.MakeSlice(sample.Type(), 0, 0))
	case reflect.Map:
		sample.Set(reflect.MakeMap(sample.Type()))
	}

	kind := kindOf(sample.Addr().Interface())
	if m.isQuoted && (kind == jsontext.KindNumber || kind == jsontext.KindTrue) {
		return jsontext.KindString
	}
	return kind
}

// kindOf returns the kind of a value's JSON. Both booleans have KindTrue.
func kindOf(value any) (kind jsontext.Kind) {
	defer func() {
		if recover() != nil {
			kind = unknownKind // A type's own method need not expect its zero value.
		}
	}()

	encoded, err := json.Marshal(value)
	if err != nil {
		return unknownKind
	}
	if kind = jsontext.Value(encoded).Kind(); kind == jsontext.KindFalse {
		return jsontext.KindTrue
	}
	return kind
}
