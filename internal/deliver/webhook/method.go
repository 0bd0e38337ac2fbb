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

// parseMethods validates the setting `method`, which maps event type patterns to HTTP methods.
func parseMethods(configured map[string]string) (typepattern.Table[string], error) {
	methods := map[string]string{}
	var errs []error
	for _, pattern := range slices.Sorted(maps.Keys(configured)) {
		method := strings.ToUpper(configured[pattern])
		if !slices.Contains([]string{http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}, method) {
			errs = append(errs, kind.SettingErrorf("method", "%q is not POST, PUT, PATCH or DELETE", configured[pattern]))
		}
		methods[pattern] = method
	}
	return typepattern.NewTable(methods), errors.Join(errs...)
}

// methodOf returns the method for an event type.
func (s *sender) methodOf(eventType string) string {
	method, _ := s.methods.Lookup(eventType)
	return cmp.Or(method, http.MethodPost)
}
