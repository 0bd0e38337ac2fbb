package webhook

import (
	"cmp"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	"outlog/internal/base/typepattern"
	"outlog/internal/deliver/kind"
)

// AnyType is the pattern that matches every event type.
const AnyType = "*"

// methods are the rules for a request's method, the most specific first.
type methods []methodRule

type methodRule struct {
	pattern string
	method  string
}

// parseMethods reads methods by type pattern. A pattern without * is the most specific, and then the one with
// the most other characters. Among equals, the first in the alphabet wins.
func parseMethods(given map[string]string) (rules methods, err error) {
	fixed := func(pattern string) int { return len(pattern) - strings.Count(pattern, "*") }
	stars := func(pattern string) int { return min(1, strings.Count(pattern, "*")) }
	var errs []error
	for _, pattern := range slices.SortedFunc(maps.Keys(given), func(a, b string) int {
		return cmp.Or(stars(a)-stars(b), fixed(b)-fixed(a), strings.Compare(a, b))
	}) {
		method := strings.ToUpper(given[pattern])
		if !slices.Contains([]string{http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}, method) {
			errs = append(errs, kind.Wrong("method", "%q is not POST, PUT, PATCH or DELETE", given[pattern]))
		}
		rules = append(rules, methodRule{pattern, method})
	}
	return rules, errors.Join(errs...)
}

// of returns the method for an event type.
func (m methods) of(eventType string) string {
	for _, rule := range m {
		if typepattern.Match(rule.pattern, eventType) {
			return rule.method
		}
	}
	return http.MethodPost
}
