package shape

import (
	"cmp"
	"encoding/json/jsontext"
	"reflect"
	"slices"
	"sync"
)

// Member is a field of a struct, or of a struct that is embedded in it, under its JSON name.
type Member struct {
	Name       string
	Index      []int // for reflect.Value.FieldByIndex
	Type       reflect.Type
	IsOptional bool // It is left out if it is empty.
	isTagged   bool
	isQuoted   bool
}

type memberSet struct{ encoded, ambiguous []Member }

var membersByType sync.Map

// Members returns the members that encoding/json writes for a struct, and those that it drops because
// several have the same name.
func Members(structType reflect.Type) (encoded, ambiguous []Member) {
	cached, isCached := membersByType.Load(structType)
	if !isCached {
		cached = resolveNames(collectMembers(structType, Member{}, nil))
		membersByType.Store(structType, cached)
	}
	members := cached.(memberSet)
	return members.encoded, members.ambiguous
}

// collectMembers lists the members of a struct that is embedded as parent. enclosing ends a cycle of embedded pointers.
func collectMembers(structType reflect.Type, parent Member, enclosing []reflect.Type) (members []Member) {
	if slices.Contains(enclosing, structType) {
		return nil
	}
	enclosing = append(enclosing, structType)

	for field := range structType.Fields() {
		tag, target := readTag(field.Tag), withoutPointer(field.Type)
		isEmbeddedInGo := field.Anonymous && target.Kind() == reflect.Struct
		if tag.isIgnored || (!field.IsExported() && !isEmbeddedInGo) {
			continue
		}

		member := Member{
			Name:       cmp.Or(tag.name, field.Name),
			Index:      slices.Concat(parent.Index, field.Index),
			Type:       field.Type,
			IsOptional: parent.IsOptional || tag.isOptional,
			isTagged:   tag.name != "",
			isQuoted:   tag.isQuoted,
		}
		switch {
		case IsEmbedded(field):
			member.IsOptional = parent.IsOptional || field.Type.Kind() == reflect.Pointer
			members = append(members, collectMembers(target, member, enclosing)...)
		case tag.isEmbed && holdsOtherKeys(target):
			continue
		default:
			members = append(members, member)
		}
	}
	return members
}

// IsEmbedded reports whether a field is a struct whose members are written into the object around it.
func IsEmbedded(field reflect.StructField) bool {
	if withoutPointer(field.Type).Kind() != reflect.Struct {
		return false
	}

	tag := readTag(field.Tag)
	return tag.isEmbed || (field.Anonymous && tag.name == "")
}

// holdsOtherKeys reports whether a field of this type, with the option embed, has the keys that no member has.
func holdsOtherKeys(t reflect.Type) bool {
	return t == reflect.TypeFor[jsontext.Value]() || (t.Kind() == reflect.Map && t.Key().Kind() == reflect.String)
}

func withoutPointer(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

// resolveNames gives each name to the member that is least deeply embedded, and among those to the tagged one.
func resolveNames(all []Member) (members memberSet) {
	for _, member := range all {
		var isHidden bool
		var equalRanks int
		for _, other := range all {
			if other.Name != member.Name {
				continue
			}
			isHidden = isHidden || other.rank() < member.rank()
			if other.rank() == member.rank() {
				equalRanks++
			}
		}

		if isHidden {
			continue
		}
		if equalRanks > 1 {
			members.ambiguous = append(members.ambiguous, member)
		} else {
			members.encoded = append(members.encoded, member)
		}
	}
	return members
}

// rank is lowest for the member that gets a name.
func (m Member) rank() int {
	if m.isTagged {
		return 2*len(m.Index) - 1
	}
	return 2 * len(m.Index)
}
