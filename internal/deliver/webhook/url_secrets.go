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
type secretWords []string

var (
	// schemeAndHost matches the start of a URL, which is never masked.
	schemeAndHost = regexp.MustCompile(`^[A-Za-z]+://[^/?#]*`)
	// secretParameter matches the names of query parameters whose values are always masked.
	secretParameter = regexp.MustCompile(`(?i)auth|code|key|pass|pw|secret|sig|token`)
)

// splitSecretWords splits secret values at a URL's delimiters. It leaves out the scheme, the
// host and placeholders.
func splitSecretWords(values []string) (words secretWords) {
	isSeparator := func(r rune) bool { return strings.ContainsRune("/?&=#", r) }
	for _, value := range values {
		for _, literal := range placeholder.Parse(schemeAndHost.ReplaceAllString(value, "")).Literals {
			words = append(words, strings.FieldsFunc(escapeInvalid(literal), isSeparator)...)
		}
	}
	return words
}

// occurIn reports whether an escaped part of a URL contains any of the words.
func (w secretWords) occurIn(escaped string) bool {
	return slices.ContainsFunc(w, func(word string) bool {
		return strings.Contains(escaped, word) || strings.Contains(unescapeIfValid(escaped), unescapeIfValid(word))
	})
}

// unescapeIfValid decodes a part of a URL. It returns text unchanged if an escape is invalid.
func unescapeIfValid(text string) string {
	if decoded, err := url.PathUnescape(text); err == nil {
		return decoded
	}
	return text
}

// maskTemplate returns a copy of t in which the literals that may be secrets are masked. If
// maskAll is true, every literal is masked.
func (w secretWords) maskTemplate(t placeholder.Template, maskAll bool) placeholder.Template {
	t.Literals = slices.Clone(t.Literals)
	for i, literal := range t.Literals {
		isSecret := maskAll || w.occurIn(literal) || len(literal) >= mask.MinTokenLength
		if literal != "" && isSecret {
			t.Literals[i] = mask.Masked
		}
	}
	return t
}

// maskParameter is like maskTemplate, for a query parameter of the form name=value. It masks
// the name and the value separately.
func (w secretWords) maskParameter(t placeholder.Template) placeholder.Template {
	name, value, hasName := strings.Cut(t.Literals[0], "=")
	if !hasName {
		return w.maskTemplate(t, false)
	}

	t.Literals = append([]string{value}, t.Literals[1:]...)
	t = w.maskTemplate(t, secretParameter.MatchString(name))

	if w.occurIn(name) {
		name = mask.Masked
	}
	t.Literals[0] = name + "=" + t.Literals[0]
	return t
}
