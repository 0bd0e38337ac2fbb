package appfile

import (
	"math"
	"strconv"
	"strings"
	"time"
)

// A time without a zone is UTC, like CURRENT_TIMESTAMP. Every layout accepts fractions of a second.
var (
	// idLayouts must never change: the time that they give is part of the event's id.
	idLayouts = []string{
		"2006-01-02 15:04:05",
		time.RFC3339,
		"2006-01-02 15:04:05Z07:00",
		"2006-01-02T15:04:05",
		"2006-01-02 15:04:05 -07:00",
		"2006-01-02 15:04",
		"2006-01-02",
	}

	// otherLayouts are the rest of what SQLite, Go, Ruby, PHP and HTTP libraries write.
	otherLayouts = []string{
		"2006-01-02 15:04:05 -0700",
		"2006-01-02T15:04:05Z0700",
		"2006-01-02 15:04:05Z0700",
		"2006-01-02 15:04:05Z07",
		"2006-01-02T15:04:05Z07",
		"2006-01-02T15:04",
		"2006-01-02T15:04Z07:00",
		"2006-01-02 15:04Z07:00",
		"2006-01-02 15:04:05 UTC",
		"2006-01-02 15:04:05 Z07:00",
		time.RFC1123Z,
		"Mon, 02 Jan 2006 15:04:05 GMT",
		"20060102T150405Z0700",
	}
)

// parseIDTime parses created_at for use in an event's id. It accepts only idLayouts and Unix times,
// and returns the zero time for other formats.
func idTime(v any) time.Time {
	switch v := v.(type) {
	case int64:
		return epoch(float64(v))
	case float64:
		return epoch(v)
	case string:
		if t := parse(idLayouts, v); !t.IsZero() {
			return t
		}
		if n, err := strconv.ParseFloat(v, 64); err == nil {
			return epoch(n)
		}
	}
	return time.Time{}
}

// instant parses a time in any common format. It returns the zero time if it cannot.
func instant(v any) time.Time {
	if t := idTime(v); !t.IsZero() || v == nil {
		return t
	}

	s := strings.TrimSpace(text(v))
	if t := idTime(s); !t.IsZero() {
		return t
	}
	if n, err := strconv.ParseFloat(s, 64); err == nil {
		return otherNumber(n)
	}
	if t := parse(otherLayouts, s); !t.IsZero() {
		return t
	}

	// Go's Time.String appends the zone's name and a monotonic reading to the first of otherLayouts.
	if words := strings.Fields(s); len(words) > 3 {
		return parse(otherLayouts[:1], strings.Join(words[:3], " "))
	}
	return time.Time{}
}

// parseWithLayouts parses s with the first layout that fits. It returns the zero time if none does.
func parse(layouts []string, s string) time.Time {
	for _, l := range layouts {
		if t, err := time.Parse(l, s); err == nil {
			return t.UTC()
		}
	}
	return time.Time{}
}

// fromUnixTime converts seconds, milliseconds or microseconds since 1970. It chooses the unit that
// gives a year between 1973 and 5138, and returns the zero time if none does.
func epoch(n float64) time.Time {
	switch {
	case n >= 1e8 && n < 1e11:
		return time.UnixMicro(int64(n * 1e6)).UTC()
	case n >= 1e11 && n < 1e14:
		return time.UnixMicro(int64(n * 1e3)).UTC()
	case n >= 1e14 && n < 1e17:
		return time.UnixMicro(int64(n)).UTC()
	}
	return time.Time{}
}

const (
	// The results of SQLite's julianday for the start of 1970 and of 2500.
	julianEpoch   = 2440587.5
	julianDay2500 = 2634167

	millisPerDay = 86400e3
)

// fromJulianDayOrNanos converts a Julian day up to the year 2500, or nanoseconds since 1970. It
// returns the zero time for other numbers.
func otherNumber(n float64) time.Time {
	switch {
	case n >= julianEpoch && n < julianDay2500:
		return time.UnixMilli(int64(math.Round((n - julianEpoch) * millisPerDay))).UTC()
	case n >= 1e17 && n < math.MaxInt64:
		return time.UnixMicro(int64(math.Round(n / 1e3))).UTC()
	}
	return time.Time{}
}
