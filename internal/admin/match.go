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

// jsonPunctuation holds the characters next to which JSON allows white space.
const jsonPunctuation = `:,{}[]`

// needle is a search text that is prepared for many comparisons. The zero value matches everything.
type needle struct {
	folded  []byte
	compact []byte // folded without the layout of JSON; nil if the text has no jsonPunctuation
}

func newNeedle(text string) needle {
	n := needle{folded: foldCase([]byte(text))}
	if strings.ContainsAny(text, jsonPunctuation) {
		n.compact = withoutLayout(n.folded)
	}
	return n
}

// isIn reports whether text contains the needle, either literally or after JSON escapes are decoded.
// It ignores letter case, and how JSON is indented.
func (n needle) isIn(text []byte) bool {
	if n.isInFolded(foldCase(text)) {
		return true
	}
	return bytes.IndexByte(text, '\\') >= 0 && n.isInFolded(foldCase(UnescapeJSON(text, true)))
}

func (n needle) isInFolded(text []byte) bool {
	if bytes.Contains(text, n.folded) {
		return true
	}
	return n.compact != nil && bytes.Contains(withoutLayout(text), n.compact)
}

// withoutLayout removes the white space before and after each character of jsonPunctuation.
func withoutLayout(text []byte) []byte {
	const whiteSpace = " \t\r\n"

	compact := make([]byte, 0, len(text))
	for {
		i := bytes.IndexAny(text, jsonPunctuation)
		if i < 0 {
			return append(compact, text...)
		}
		compact = append(compact, bytes.TrimRight(text[:i], whiteSpace)...)
		compact = append(compact, text[i])
		text = bytes.TrimLeft(text[i+1:], whiteSpace)
	}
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
