package retry

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strings"
)

// MaxErrorBytes bounds the error text that is kept.
const MaxErrorBytes = 8 << 10

// Shorten cuts an error text to MaxErrorBytes and makes it valid UTF-8.
func Shorten(s string) string {
	return strings.ToValidUTF8(s[:min(len(s), MaxErrorBytes)], "\uFFFD")
}

// FirstLine is what of an error fits into a line.
func FirstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

var variable = regexp.MustCompile(`"[^"]*"|'[^']*'|0x[0-9a-fA-F]+|[0-9A-Za-z-]*[0-9][0-9A-Za-z-]*`)

// Fingerprint groups errors that differ only in numbers, ids and quoted text:
// 12 hexadecimal digits.
func Fingerprint(err string) string {
	sum := sha256.Sum256([]byte(variable.ReplaceAllString(FirstLine(err), "*")))
	return hex.EncodeToString(sum[:6])
}
