package webhook

import (
	"net/url"
	"regexp"
	"slices"
	"strings"

	"outlog/internal/deliver/mask"
	"outlog/internal/deliver/placeholder"
)

// hiddenWords are the path segments, parameter names and values that a URL has from variables and
// secret files. They are secret at any length.
type hiddenWords []string

var (
	// schemeAndHost matches the part of a URL that is shown anyway.
	schemeAndHost = regexp.MustCompile(`^[A-Za-z]+://[^/?#]*`)
	// secretParameter matches the name of a parameter whose value is a secret at any length.
	secretParameter = regexp.MustCompile(`(?i)auth|code|key|pass|pw|secret|sig|token`)
)

func hiddenWordsOf(values []string) (words hiddenWords) {
	isSeparator := func(r rune) bool { return strings.ContainsRune("/?&=#", r) }
	for _, value := range values {
		for _, fixed := range placeholder.Parse(schemeAndHost.ReplaceAllString(value, "")).Texts {
			words = append(words, strings.FieldsFunc(escapeInvalid(fixed), isSeparator)...)
		}
	}
	return words
}

// in reports whether an escaped part of the URL has one of the words.
func (h hiddenWords) in(escaped string) bool {
	return slices.ContainsFunc(h, func(word string) bool {
		return strings.Contains(escaped, word) || strings.Contains(unescaped(escaped), unescaped(word))
	})
}

// unescaped decodes a part of a URL, or returns it as it is.
func unescaped(text string) string {
	if decoded, err := url.PathUnescape(text); err == nil {
		return decoded
	}
	return text
}

// masked returns a path segment or a parameter's value without the texts that may be secrets. With
// all, that is every text.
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

// maskedParameter is masked for a parameter with its name.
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
