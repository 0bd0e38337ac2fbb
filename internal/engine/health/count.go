package health

import (
	"strconv"

	"outlog/internal/engine/delivery"
)

// Number formats a count that may have stopped just above delivery.CountLimit: "9,999", "10,000+".
func Number(n int64) string {
	if n > delivery.CountLimit {
		return Grouped(delivery.CountLimit) + "+"
	}
	return Grouped(n)
}

// Count formats an exact number with the singular or the plural.
func Count(n int64, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return Grouped(n) + " " + many
}

// Grouped writes n with commas between thousands.
func Grouped(n int64) string {
	s := strconv.FormatInt(n, 10)
	for i := len(s) - 3; i > 0 && s[i-1] != '-'; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
