// Package mediatype classifies content types.
package mediatype

import "strings"

// IsJSON reports whether a content type is application/json or ends in +json. It ignores
// parameters and case.
func IsJSON(contentType string) bool {
	media, _, _ := strings.Cut(contentType, ";")
	media = strings.ToLower(strings.TrimSpace(media))
	return media == "application/json" || strings.HasSuffix(media, "+json")
}
