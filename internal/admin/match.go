package admin

import (
	"bytes"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// foldCase normalizes text for a case-insensitive comparison.
func fold(text []byte) []byte { return bytes.ToLower(bytes.ToUpper(text)) }

// jsonEscapes matches a run of JSON escape sequences, so that a surrogate pair is never split.
var escapes = regexp.MustCompile(`(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+`)

// containsFolded reports whether text contains needle, either literally or after JSON escapes
// are decoded. It ignores letter case; needle must be a result of foldCase.
func holds(text, folded []byte) bool {
	if bytes.Contains(fold(text), folded) {
		return true
	}
	return bytes.IndexByte(text, '\\') >= 0 && bytes.Contains(fold(Unescaped(text, true)), folded)
}

// UnescapeJSON replaces the escape sequences in JSON text by their characters. Unless all is
// set, quotes, backslashes and unprintable characters stay escaped, so that the result is
// equivalent JSON.
func Unescaped(text []byte, all bool) []byte {
	return escapes.ReplaceAllFunc(text, func(escaped []byte) []byte {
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
