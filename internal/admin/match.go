package admin

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/unicode/norm"
)

// foldCase normalizes text for a comparison that ignores letter case, and whether an accent is a character of its own.
func foldCase(text []byte) []byte { return norm.NFC.Bytes(bytes.ToLower(bytes.ToUpper(text))) }

// jsonEscapes matches a run of JSON escape sequences, so that a surrogate pair is never split.
var jsonEscapes = regexp.MustCompile(`(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+`)

// containsFolded reports whether text contains needle, either literally or after JSON escapes
// are decoded. It ignores letter case; needle must be a result of foldCase.
func containsFolded(text, needle []byte) bool {
	if bytes.Contains(foldCase(text), needle) {
		return true
	}
	return bytes.IndexByte(text, '\\') >= 0 && bytes.Contains(foldCase(UnescapeJSON(text, true)), needle)
}

// UnescapeJSON replaces the escape sequences in JSON text by their characters. Unless all is
// set, quotes, backslashes and unprintable characters stay escaped, so that the result is
// equivalent JSON.
func UnescapeJSON(text []byte, all bool) []byte {
	return jsonEscapes.ReplaceAllFunc(text, func(escaped []byte) []byte {
		var decoded string
		if err := json.Unmarshal(slices.Concat([]byte{'"'}, escaped, []byte{'"'}), &decoded); err != nil {
			return escaped
		}
		if !all && strings.ContainsFunc(decoded, needsEscape) {
			return escaped
		}
		return []byte(decoded)
	})
}

func needsEscape(r rune) bool {
	return r == '"' || r == '\\' || r == utf8.RuneError || !unicode.IsGraphic(r)
}
