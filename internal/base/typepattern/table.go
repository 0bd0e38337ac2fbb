package typepattern

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// Table maps patterns to values. The zero Table is empty.
type Table[T any] struct {
	patterns []string // The most specific pattern comes first.
	values   map[string]T
}

// NewTable returns a Table for a map from patterns to values. Patterns without * are the most
// specific, followed by those with the most literal characters. Ties are broken alphabetically.
func NewTable[T any](values map[string]T) Table[T] {
	literalLength := func(pattern string) int { return len(pattern) - strings.Count(pattern, "*") }
	wildcardRank := func(pattern string) int { return min(1, strings.Count(pattern, "*")) }

	patterns := slices.SortedFunc(maps.Keys(values), func(a, b string) int {
		return cmp.Or(
			wildcardRank(a)-wildcardRank(b),
			literalLength(b)-literalLength(a),
			strings.Compare(a, b),
		)
	})
	return Table[T]{patterns, values}
}

// Lookup returns the value of the most specific pattern that matches an event type.
func (t Table[T]) Lookup(eventType string) (value T, found bool) {
	for _, pattern := range t.patterns {
		if Match(pattern, eventType) {
			return t.values[pattern], true
		}
	}
	return value, false
}
