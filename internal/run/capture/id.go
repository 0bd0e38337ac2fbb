package capture

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// maxIDBytes leaves enough space in an aggregate id to add the name of a site.
const maxIDBytes = 400

// aggregateID returns the aggregate id of a packed key. The id ignores the key's type, so that a
// migration from INTEGER to TEXT keys keeps the aggregates. The parts of a composite key are joined
// by slashes. An id that is too long is truncated, and ends in a hash.
func aggregateID(key []byte) string {
	values := unpack(key)
	parts := make([]string, len(values))
	for i, v := range values {
		switch v := v.(type) {
		case nil:
			parts[i] = "%null"
		case int64:
			parts[i] = strconv.FormatInt(v, 10)
		case float64:
			parts[i] = strconv.FormatFloat(v, 'f', -1, 64)
		case []byte:
			parts[i] = hex.EncodeToString(v)
		case string:
			parts[i] = v
			if len(values) > 1 || !isPrintable(v) {
				parts[i] = percentEncode(v)
			}
		}
	}

	id := strings.Join(parts, "/")
	switch {
	case id == "":
		return "%empty"
	case len(id) > maxIDBytes:
		sum := sha256.Sum256([]byte(id))
		suffix := "~" + hex.EncodeToString(sum[:16])
		return strings.ToValidUTF8(id[:maxIDBytes-len(suffix)], "") + suffix
	}
	return id
}

// percentEncode escapes slashes, percent signs and unprintable bytes as in a URL.
func percentEncode(s string) string {
	var b strings.Builder
	for len(s) > 0 {
		r, n := utf8.DecodeRuneInString(s)
		invalid := r == utf8.RuneError && n == 1
		if r == '/' || r == '%' || unicode.IsControl(r) || invalid {
			for _, c := range []byte(s[:n]) {
				fmt.Fprintf(&b, "%%%02X", c)
			}
		} else {
			b.WriteString(s[:n])
		}
		s = s[n:]
	}
	return b.String()
}
