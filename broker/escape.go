package broker

import (
	"crypto/sha256"
	"encoding/hex"
	"net/url"
	"strings"
)

const upperHex = "0123456789ABCDEF"

// escape percent-encodes every byte that is not in safe. The result is printable ASCII without
// spaces, so it cannot contain CR, LF or NUL.
func escape(s string, safe *[256]bool) string {
	unsafeCount := 0
	for i := 0; i < len(s); i++ {
		if !safe[s[i]] {
			unsafeCount++
		}
	}
	if unsafeCount == 0 {
		return s
	}

	var b strings.Builder
	b.Grow(len(s) + 2*unsafeCount)
	for i := 0; i < len(s); i++ {
		if c := s[i]; safe[c] {
			b.WriteByte(c)
		} else {
			b.WriteByte('%')
			b.WriteByte(upperHex[c>>4])
			b.WriteByte(upperHex[c&15])
		}
	}
	return b.String()
}

// unescape reverses escape. A string with an invalid escape sequence was not written by outlog,
// and is returned unchanged.
func unescape(s string) string {
	if strings.Contains(s, "%") { // This is much faster than PathUnescape's own search.
		if plain, err := url.PathUnescape(s); err == nil {
			return plain
		}
	}
	return s
}

// headerSafe is the set of bytes that need no escaping in a CloudEvents header value: printable
// ASCII except for space, '"' and '%'.
var headerSafe = safeSet(func(c byte) bool { return c > ' ' && c < 0x7f && c != '"' && c != '%' })

// jsonSafe is headerSafe with '"', for the one header that holds JSON.
var jsonSafe = safeSet(func(c byte) bool { return c > ' ' && c < 0x7f && c != '%' })

// tokenSafe is the set of bytes that need no escaping in a subject token, a consumer name or a
// segment of ce-source.
var tokenSafe = safeSet(func(c byte) bool {
	return ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9') || c == '-' || c == '_'
})

func safeSet(safe func(byte) bool) *[256]bool {
	var set [256]bool
	for c := range 256 {
		set[c] = safe(byte(c))
	}
	return &set
}

// escapeToken turns any string into a valid NATS token of at most maxBytes. Different strings
// always get different tokens. The empty string becomes "%". A token that is too long is
// truncated, and ends in '~' and 128 bits of the string's SHA-256.
func escapeToken(s string, maxBytes int) string {
	if s == "" {
		return "%"
	}

	token := escape(s, tokenSafe)
	if len(token) <= maxBytes {
		return token
	}

	sum := sha256.Sum256([]byte(s))
	suffix := "~" + hex.EncodeToString(sum[:16])
	return token[:maxBytes-len(suffix)] + suffix
}
