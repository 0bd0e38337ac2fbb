package outbox

import (
	"fmt"
	"slices"
	"strconv"

	"outlog/internal/base/shape"
)

// valueIndex finds the earlier events that may be the same fact as a new one, so that a handler with many items
// need not compare each with all others. Two events are different facts if they have different values in one place.
type valueIndex struct {
	all     []*earlierContent
	byValue map[placedValue][]*earlierContent
	counts  map[string]int               // how many have a value in each place
	lacking map[string][]*earlierContent // caches those that have none
}

// placedValue is a header, or a number, text or boolean of a payload, that is not empty.
type placedValue struct {
	place string
	value any
}

func newValueIndex() valueIndex {
	return valueIndex{
		byValue: map[placedValue][]*earlierContent{},
		counts:  map[string]int{},
		lacking: map[string][]*earlierContent{},
	}
}

func (x *valueIndex) add(content *earlierContent) {
	compared := content.event.shape
	if content.change.isConverted() {
		compared = nil
	}

	content.places = map[string]bool{}
	for _, value := range valuesOf(content.event, compared) {
		content.places[value.place] = true
		x.byValue[value] = append(x.byValue[value], content)
		x.counts[value.place]++
	}
	x.all = append(x.all, content)
	clear(x.lacking)
}

// candidates returns the contents that do not contradict the most selective value of an event.
func (x *valueIndex) candidates(event decodedEvent) []*earlierContent {
	var best placedValue
	fewest := len(x.all)
	for _, value := range valuesOf(event, nil) {
		if count := len(x.byValue[value]) + len(x.all) - x.counts[value.place]; count < fewest {
			best, fewest = value, count
		}
	}
	if fewest == len(x.all) {
		return x.all
	}

	lacking, isCached := x.lacking[best.place]
	if !isCached {
		lacking = slices.DeleteFunc(slices.Clone(x.all), func(c *earlierContent) bool { return c.places[best.place] })
		x.lacking[best.place] = lacking
	}
	return slices.Concat(x.byValue[best], lacking)
}

// valuesOf returns the values of an event, without those in the fields that a struct of compared lacks.
func valuesOf(event decodedEvent, compared shape.Shape) []placedValue {
	values := appendValues(nil, "payload", event.payload, compared)
	for name, value := range event.headers {
		values = append(values, placedValue{"header " + name, value})
	}
	return values
}

func appendValues(values []placedValue, place string, value any, compared shape.Shape) []placedValue {
	switch value := value.(type) {
	case map[string]any:
		for key, member := range value {
			if compared.Has(key) || !compared.IsStruct() {
				values = appendValues(values, place+strconv.Quote(key), member, compared.Below(key))
			}
		}
	case []any:
		for i, element := range value {
			values = appendValues(values, fmt.Sprintf("%s[%d]", place, i), element, compared)
		}
	default:
		if !shape.IsEmpty(value) {
			values = append(values, placedValue{place, value})
		}
	}
	return values
}
