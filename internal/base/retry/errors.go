package retry

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strconv"
	"strings"
)

// MaxErrorBytes limits the length of a stored error text.
const MaxErrorBytes = 8 << 10

// TruncateError cuts an error text to MaxErrorBytes and makes it valid UTF-8.
func TruncateError(s string) string {
	return strings.ToValidUTF8(s[:min(len(s), MaxErrorBytes)], "\uFFFD")
}

// FirstLine returns s up to its first newline.
func FirstLine(s string) string {
	line, _, _ := strings.Cut(s, "\n")
	return line
}

// variablePart matches the parts of an error text that vary: quoted text, numbers and ids.
var variablePart = regexp.MustCompile(`"[^"]*"|'[^']*'|0x[0-9a-fA-F]+|[0-9A-Za-z-]*[0-9][0-9A-Za-z-]*`)

// Fingerprint returns 12 hexadecimal digits for grouping similar errors. Two errors have the same
// fingerprint if their status is equal, and their first lines differ only in numbers, ids and quoted
// text. status is an HTTP or exit status, or 0 if there is none.
func Fingerprint(status int, err string) string {
	key := variablePart.ReplaceAllString(FirstLine(err), "*")
	if status != 0 {
		key += "\n" + strconv.Itoa(status)
	}
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:6])
}

// Pattern replaces each part of line that Fingerprint ignores with *. It keeps the first occurrence
// of the status.
func Pattern(status int, line string) string {
	keepStatus := status != 0
	return variablePart.ReplaceAllStringFunc(line, func(match string) string {
		if keepStatus && match == strconv.Itoa(status) {
			keepStatus = false
			return match
		}
		return "*"
	})
}
