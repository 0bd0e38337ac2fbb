package retry

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
	"strconv"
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

var variablePart = regexp.MustCompile(`"[^"]*"|'[^']*'|0x[0-9a-fA-F]+|[0-9A-Za-z-]*[0-9][0-9A-Za-z-]*`)

// Fingerprint returns 12 hexadecimal digits that are equal for errors with the same HTTP or
// exit status whose first lines differ only in numbers, ids and quoted text. The status is 0
// if there is none.
func Fingerprint(status int, err string) string {
	key := variablePart.ReplaceAllString(FirstLine(err), "*")
	if status != 0 {
		key += "\n" + strconv.Itoa(status)
	}
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:6])
}

// Pattern returns a line with * for all that Fingerprint ignores. The first mention of the status stays.
func Pattern(status int, line string) string {
	statusKept := status == 0
	return variablePart.ReplaceAllStringFunc(line, func(match string) string {
		if statusKept || match != strconv.Itoa(status) {
			return "*"
		}
		statusKept = true
		return match
	})
}
