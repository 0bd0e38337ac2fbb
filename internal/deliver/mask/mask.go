// Package mask replaces known secrets in the texts that receivers send back.
package mask

import (
	"cmp"
	"encoding/base64"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// SigningPrefix marks a signing secret; the rest of it is base64.
const SigningPrefix = "whsec_"

// Masked replaces a secret in a text.
const Masked = "[secret]"

// Shorter texts are not masked, because they would match ordinary words and numbers.
const (
	// minSecretLength applies to a whole secret value.
	minSecretLength = 6
	// minPartLength applies to a word, path segment or query value inside a secret.
	minPartLength = 8
	// MinTokenLength applies to a path segment or query value of a URL that is not declared secret.
	MinTokenLength = 16
)

// Mask has one pattern for each known secret, and for each sensitive part of a secret.
type Mask []lazyPattern

// lazyPattern is compiled only for a text that is long enough to match. A compiled pattern takes
// hundreds of times the memory of its secret, which may be a whole file.
type lazyPattern struct {
	minLength int
	compile   func() *regexp.Regexp
}

// New returns a mask for secret values. Receivers often quote only a part of a value,
// such as the token after "Bearer" or the path of a URL, and escape it for JSON, HTML or a URL.
func New(secrets []string) (m Mask) {
	var parts []string
	for _, secret := range secrets {
		parts = append(parts, sensitiveParts(secret)...)
	}

	slices.Sort(parts)
	for _, part := range slices.Compact(parts) {
		m = append(m, lazyPattern{
			minLength: utf8.RuneCountInString(part),
			compile:   sync.OnceValue(func() *regexp.Regexp { return escapeTolerantPattern(part) }),
		})
	}
	return m
}

// escapeTolerantPattern returns a pattern that matches text even if its characters are escaped
// for HTML, a URL or JSON. Encoders differ in what they escape, so the pattern allows every
// form for each character other than an ASCII letter or digit.
func escapeTolerantPattern(text string) *regexp.Regexp {
	var pattern strings.Builder
	for _, r := range text {
		if r < utf8.RuneSelf && (unicode.IsLetter(r) || unicode.IsDigit(r)) {
			pattern.WriteRune(r)
			continue
		}

		var urlEscape, jsonEscape string
		for _, b := range []byte(string(r)) {
			urlEscape += fmt.Sprintf("%%%02x", b)
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			jsonEscape += fmt.Sprintf(`\\u%04x`, unit)
		}
		shortEscape := map[rune]string{' ': `|\+`, '\n': `|\\n`, '\r': `|\\r`, '\t': `|\\t`}[r]

		// The alternatives are an HTML entity, %XX, \uXXXX, the character itself with an optional
		// backslash, and its short escape.
		fmt.Fprintf(&pattern, `(?:&#?\w+;|(?i:%s|%s)|\\?%s%s)`,
			urlEscape, jsonEscape, regexp.QuoteMeta(string(r)), shortEscape)
	}
	return regexp.MustCompile(pattern.String())
}

// sensitiveParts returns the texts to mask for a secret: the secret itself, its words, and the
// password inside Basic credentials. For a URL, it returns the path, the query and their parts.
func sensitiveParts(secret string) (parts []string) {
	u, err := url.Parse(secret)
	isURL := err == nil && u.Scheme != "" && u.Host != ""
	if isURL {
		parts = URLTokens(u, minPartLength) // The scheme and the host are shown anyway.
		return append(parts, dropShorterThan(minPartLength, []string{u.RequestURI(), u.EscapedPath()})...)
	}

	if len(secret) >= minSecretLength {
		parts = append(parts, secret)
	}

	words := strings.FieldsFunc(secret, func(r rune) bool { return strings.ContainsRune(" \t\r\n;=,", r) })
	words = append(words, strings.TrimPrefix(secret, SigningPrefix))
	if encoded, ok := strings.CutPrefix(secret, "Basic "); ok {
		if pair, err := base64.StdEncoding.DecodeString(encoded); err == nil {
			_, password, _ := strings.Cut(string(pair), ":")
			words = append(words, password)
		}
	}
	return append(parts, dropShorterThan(minPartLength, words)...)
}

// URLTokens returns the password, path segments and query values of a URL that have at least
// minLength bytes.
func URLTokens(u *url.URL, minLength int) []string {
	password, _ := u.User.Password()
	tokens := append(strings.Split(u.Path, "/"), password)
	for _, values := range u.Query() {
		tokens = append(tokens, values...)
	}
	return dropShorterThan(minLength, tokens)
}

func dropShorterThan(minLength int, texts []string) []string {
	return slices.DeleteFunc(texts, func(s string) bool { return len(s) < minLength })
}

// Apply replaces every secret in text. Secrets that overlap are replaced together, so that
// no part of either remains.
func (m Mask) Apply(text string) string {
	matches := m.findAll(text)
	if matches == nil {
		return text
	}

	var out strings.Builder
	end := 0
	for _, match := range matches {
		if match.start >= end {
			out.WriteString(text[end:match.start] + Masked)
		}
		end = max(end, match.end)
	}
	return out.String() + text[end:]
}

// span is a range of bytes in a text.
type span struct{ start, end int }

// findAll returns all occurrences of secrets in text, including overlapping ones, sorted by start.
func (m Mask) findAll(text string) []span {
	var matches []span
	for _, pattern := range m {
		offset := 0
		for len(text)-offset >= pattern.minLength {
			match := pattern.compile().FindStringIndex(text[offset:])
			if match == nil {
				break
			}
			matches = append(matches, span{start: offset + match[0], end: offset + match[1]})
			offset += match[0] + 1
		}
	}

	slices.SortFunc(matches, func(a, b span) int { return cmp.Compare(a.start, b.start) })
	return matches
}
