package shape

import (
	"encoding/json"
	"reflect"
	"sync"
)

// fieldTag is what the tag of a struct's field means to encoding/json.
type fieldTag struct {
	name       string // empty unless the tag has one
	isIgnored  bool
	isOptional bool // omitempty or omitzero
	isQuoted   bool // the option string
	isEmbed    bool // the option embed
}

var meaningsByTag sync.Map

func readTag(tag reflect.StructTag) fieldTag {
	cached, isCached := meaningsByTag.Load(tag)
	if !isCached {
		cached = tryTag(tag)
		meaningsByTag.Store(tag, cached)
	}
	return cached.(fieldTag)
}

// tryTag encodes sample fields with a tag, and reads its meaning from the results, instead of parsing it.
func tryTag(tag reflect.StructTag) (meaning fieldTag) {
	object := encodeField(tag, 1)
	for name, value := range object {
		if name != sampleFieldName {
			meaning.name = name
		}
		meaning.isQuoted = value == "1"
	}

	meaning.isIgnored = len(object) == 0
	meaning.isOptional = len(encodeField(tag, 0)) == 0
	meaning.isEmbed = encodeField(tag, struct{ Inner bool }{true})["Inner"] == true
	return meaning
}

const sampleFieldName = "SampleField"

// encodeField returns the JSON object of a struct that has one field, with this tag and value.
func encodeField(tag reflect.StructTag, value any) (object map[string]any) {
	field := reflect.StructField{Name: sampleFieldName, Type: reflect.TypeOf(value), Tag: tag}
	sample := reflect.New(reflect.StructOf([]reflect.StructField{field})).Elem()
	sample.Field(0).Set(reflect.ValueOf(value))

	// If encoding/json refuses the tag, the object is empty.
	encoded, _ := json.Marshal(sample.Interface())
	_ = json.Unmarshal(encoded, &object)
	return object
}
