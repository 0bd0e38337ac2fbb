package health

import "strconv"

// CountLimit is the number of waiting events at which a health check stops counting.
const CountLimit = 10_000

// Number formats a count that may have stopped just above CountLimit: "9,999", "10,000+".
func Number(n int64) string {
	if n > CountLimit {
		return Grouped(CountLimit) + "+"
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
