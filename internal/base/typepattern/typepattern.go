// Package typepattern defines what a pattern of event types means, for settings, commands, routes
// and SQL alike.
//
// In a pattern, * stands for any text, including none. Every other character stands for itself, and
// case matters. So every event type matches itself as a pattern, even if it contains *.
package typepattern

import (
	"slices"
	"strings"
)

// Match reports whether a pattern matches an event type.
func Match(pattern, eventType string) bool {
	prefix, pattern, hasWildcard := strings.Cut(pattern, "*")
	if !hasWildcard {
		return prefix == eventType
	}

	// The text before the first * must be a prefix, and the text after the last * a suffix. Each
	// part in between is matched at its first occurrence.
	rest, ok := strings.CutPrefix(eventType, prefix)
	for ok {
		var part string
		part, pattern, hasWildcard = strings.Cut(pattern, "*")
		if !hasWildcard {
			return strings.HasSuffix(rest, part)
		}
		_, rest, ok = strings.Cut(rest, part)
	}
	return false
}

// Matcher returns a function that reports whether one of the patterns matches an event type.
// Without patterns, all types match.
func Matcher(patterns ...string) func(eventType string) bool {
	return func(eventType string) bool {
		return len(patterns) == 0 || slices.ContainsFunc(patterns, func(p string) bool { return Match(p, eventType) })
	}
}

// Intersect returns a pattern whose types match both a and b, or false if there is no such type. Unless one
// of the two includes the other, the result leaves out the types in which their texts overlap or are in
// another order: for Order* and *Due it is Order*Due.
func Intersect(a, b string) (pattern string, ok bool) {
	if Match(a, b) {
		return b, true
	}
	if Match(b, a) {
		return a, true
	}

	partsA, partsB := strings.Split(a, "*"), strings.Split(b, "*")
	lastA, lastB := len(partsA)-1, len(partsB)-1
	if lastA == 0 || lastB == 0 {
		return "", false
	}

	prefix, suffix := longer(partsA[0], partsB[0]), longer(partsA[lastA], partsB[lastB])
	pattern = strings.Join(slices.Concat([]string{prefix}, partsA[1:lastA], partsB[1:lastB], []string{suffix}), "*")
	if !Match(a, pattern) || !Match(b, pattern) {
		return "", false
	}
	return pattern, true
}

func longer(a, b string) string {
	if len(b) > len(a) {
		return b
	}
	return a
}

// SQLite's GLOB has three special characters, which are escaped by putting them in brackets.
var (
	toGlob    = strings.NewReplacer("?", "[?]", "[", "[[]")
	exactGlob = strings.NewReplacer("*", "[*]", "?", "[?]", "[", "[[]")
	fromGlob  = strings.NewReplacer("[*]", "*", "[?]", "?", "[[]", "[")
)

// Glob translates a pattern for SQLite's GLOB, which then agrees with Match.
func Glob(pattern string) string { return toGlob.Replace(pattern) }

// ExactGlob returns the GLOB pattern that matches one event type and no other.
func ExactGlob(eventType string) string { return exactGlob.Replace(eventType) }

// FromGlob undoes Glob and ExactGlob.
func FromGlob(glob string) string { return fromGlob.Replace(glob) }
