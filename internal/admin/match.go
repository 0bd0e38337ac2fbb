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

// fold returns one spelling for all letter cases of a text.
func fold(text []byte) []byte { return bytes.ToLower(bytes.ToUpper(text)) }

// escapes matches JSON's escapes. Those that follow each other are one match, so that a surrogate pair stays whole.
var escapes = regexp.MustCompile(`(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+`)

// holds reports whether a text contains a folded one, as it is written or as JSON would decode it.
func holds(text, folded []byte) bool {
	if bytes.Contains(fold(text), folded) {
		return true
	}
	return bytes.IndexByte(text, '\\') >= 0 && bytes.Contains(fold(Unescaped(text, true)), folded)
}

// Unescaped replaces the escapes in JSON text by their characters. Unless all is set, it keeps those of
// quotes, backslashes and characters that cannot be shown, so that the result is the same JSON.
func Unescaped(text []byte, all bool) []byte {
	return escapes.ReplaceAllFunc(text, func(escaped []byte) []byte {
		var decoded string
		err := json.Unmarshal(slices.Concat([]byte{'"'}, escaped, []byte{'"'}), &decoded)
		needsEscape := func(r rune) bool { return r == '"' || r == '\\' || r == utf8.RuneError || !unicode.IsGraphic(r) }
		if err != nil || (!all && strings.ContainsFunc(decoded, needsEscape)) {
			return escaped
		}
		return []byte(decoded)
	})
}
