// Package mask replaces known secrets in the texts that receivers send back.
package mask

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"html"
	"net/url"
	"slices"
	"strings"
)

// SigningPrefix marks a signing secret; the rest of it is base64.
const SigningPrefix = "whsec_"

// Masked replaces a secret in a text.
const Masked = "[secret]"

// Shorter texts are not masked, because they would match ordinary words and numbers.
const (
	shortestSecret = 6  // a whole secret value
	shortestPart   = 8  // a word, path segment or query value inside a secret
	ShortestToken  = 16 // a path segment or query value of a URL that is not declared secret
)

// Mask holds the spellings of known secrets.
type Mask []string

// New returns a mask for secret values. Receivers often quote only a part of a value,
// such as the token after "Bearer" or the path of a URL, and escape it for JSON, HTML or a URL.
func New(secrets []string) (m Mask) {
	for _, secret := range secrets {
		for _, part := range partsOf(secret) {
			quoted, _ := json.Marshal(part) // a string always encodes
			inJSON := string(quoted[1 : len(quoted)-1])
			m = append(m, part, inJSON, strings.ReplaceAll(part, "/", `\/`), strings.ReplaceAll(inJSON, "/", `\/`), html.EscapeString(part), url.QueryEscape(part), url.PathEscape(part))
		}
	}
	slices.Sort(m)
	return slices.Compact(m)
}

// partsOf returns a secret and those parts of it that are secret by themselves.
func partsOf(secret string) (parts []string) {
	if u, err := url.Parse(secret); err == nil && u.Scheme != "" && u.Host != "" {
		parts = URLTokens(u, shortestPart) // scheme and host are shown anyway
		if path := u.RequestURI(); len(path) >= shortestPart {
			parts = append(parts, path)
		}
		return parts
	}
	if len(secret) >= shortestSecret {
		parts = append(parts, secret)
	}
	inner := strings.FieldsFunc(secret, func(r rune) bool { return strings.ContainsRune(" \t\r\n;=,", r) })
	inner = append(inner, strings.TrimPrefix(secret, SigningPrefix))
	if encoded, ok := strings.CutPrefix(secret, "Basic "); ok {
		if pair, err := base64.StdEncoding.DecodeString(encoded); err == nil {
			_, password, _ := strings.Cut(string(pair), ":")
			inner = append(inner, password)
		}
	}
	return append(parts, atLeast(shortestPart, inner)...)
}

// URLTokens returns the password, path segments and query values of a URL that have at
// least n bytes.
func URLTokens(u *url.URL, n int) []string {
	password, _ := u.User.Password()
	tokens := append(strings.Split(u.Path, "/"), password)
	for _, values := range u.Query() {
		tokens = append(tokens, values...)
	}
	return atLeast(n, tokens)
}

func atLeast(n int, texts []string) []string {
	return slices.DeleteFunc(texts, func(s string) bool { return len(s) < n })
}

// Apply replaces every secret in text. Secrets that overlap are replaced together, so that
// no part of either remains.
func (m Mask) Apply(text string) string {
	var spans [][2]int
	for _, secret := range m {
		for from := 0; ; from++ {
			i := strings.Index(text[from:], secret)
			if i < 0 {
				break
			}
			from += i
			spans = append(spans, [2]int{from, from + len(secret)})
		}
	}
	if spans == nil {
		return text
	}
	slices.SortFunc(spans, func(a, b [2]int) int { return cmp.Compare(a[0], b[0]) })
	var out strings.Builder
	end := 0
	for _, span := range spans {
		if span[0] >= end {
			out.WriteString(text[end:span[0]] + Masked)
		}
		end = max(end, span[1])
	}
	return out.String() + text[end:]
}
