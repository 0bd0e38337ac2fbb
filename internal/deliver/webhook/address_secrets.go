package webhook

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/placeholder"
)

// secretWords are the path segments, parameter names and parameter values of a URL that come
// from environment variables or secret files. They are masked however short they are.
type hiddenWords []string

var (
	// schemeAndHost matches the start of a URL, which is never masked.
	schemeAndHost = regexp.MustCompile(`^[A-Za-z]+://[^/?#]*`)
	// secretParameter matches the names of query parameters whose values are always masked.
	secretParameter = regexp.MustCompile(`(?i)auth|code|key|pass|pw|secret|sig|token`)
)

// splitSecretWords splits secret values at a URL's delimiters. It leaves out the scheme, the
// host and placeholders.
func hiddenWordsOf(values []string) (words hiddenWords) {
	isSeparator := func(r rune) bool { return strings.ContainsRune("/?&=#", r) }
	for _, value := range values {
		for _, fixed := range placeholder.Parse(schemeAndHost.ReplaceAllString(value, "")).Texts {
			words = append(words, strings.FieldsFunc(escapeInvalid(fixed), isSeparator)...)
		}
	}
	return words
}

// occurIn reports whether an escaped part of a URL contains any of the words.
func (h hiddenWords) in(escaped string) bool {
	return slices.ContainsFunc(h, func(word string) bool {
		return strings.Contains(escaped, word) || strings.Contains(unescaped(escaped), unescaped(word))
	})
}

// unescapeIfValid decodes a part of a URL. It returns text unchanged if an escape is invalid.
func unescaped(text string) string {
	if decoded, err := url.PathUnescape(text); err == nil {
		return decoded
	}
	return text
}

// maskTemplate returns a copy of t in which the literals that may be secrets are masked. If
// maskAll is true, every literal is masked.
func (h hiddenWords) masked(t placeholder.Template, all bool) placeholder.Template {
	t.Texts = slices.Clone(t.Texts)
	for i, fixed := range t.Texts {
		isSecret := all || h.in(fixed) || len(fixed) >= mask.ShortestToken
		if fixed != "" && isSecret {
			t.Texts[i] = mask.Masked
		}
	}
	return t
}

// maskParameter is like maskTemplate, for a query parameter of the form name=value. It masks
// the name and the value separately.
func (h hiddenWords) maskedParameter(t placeholder.Template) placeholder.Template {
	name, value, hasName := strings.Cut(t.Texts[0], "=")
	if !hasName {
		return h.masked(t, false)
	}

	t.Texts = append([]string{value}, t.Texts[1:]...)
	t = h.masked(t, secretParameter.MatchString(name))

	if h.in(name) {
		name = mask.Masked
	}
	t.Texts[0] = name + "=" + t.Texts[0]
	return t
}
