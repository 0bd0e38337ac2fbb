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
func parseIDTime(v any) time.Time {
	switch v := v.(type) {
	case int64:
		return fromUnixTime(float64(v))
	case float64:
		return fromUnixTime(v)
	case string:
		if t := parseWithLayouts(idLayouts, v); !t.IsZero() {
			return t
		}
		if n, err := strconv.ParseFloat(v, 64); err == nil {
			return fromUnixTime(n)
		}
	}
	return time.Time{}
}

// parseTime parses a time in any common format. It returns the zero time if it cannot.
func parseTime(value any) time.Time {
	if t := parseIDTime(value); !t.IsZero() || value == nil {
		return t
	}

	text := strings.TrimSpace(asText(value)) // The value may be a BLOB, or have spaces around it.
	if t := parseIDTime(text); !t.IsZero() {
		return t
	}
	if n, err := strconv.ParseFloat(text, 64); err == nil {
		return fromJulianDayOrNanos(n)
	}
	if t := parseWithLayouts(otherLayouts, text); !t.IsZero() {
		return t
	}

	// Go's Time.String writes "2006-01-02 15:04:05 -0700 MST m=+1.5". Parse only the first three
	// words.
	if words := strings.Fields(text); len(words) > 3 {
		return parseWithLayouts([]string{"2006-01-02 15:04:05 -0700"}, strings.Join(words[:3], " "))
	}
	return time.Time{}
}

// parseWithLayouts parses s with the first layout that fits. It returns the zero time if none does.
func parseWithLayouts(layouts []string, s string) time.Time {
	for _, layout := range layouts {
		if t, err := time.Parse(layout, s); err == nil {
			return t.UTC()
		}
	}
	return time.Time{}
}

// fromUnixTime converts seconds, milliseconds or microseconds since 1970. It chooses the unit that
// gives a year between 1973 and 5138, and returns the zero time if none does.
func fromUnixTime(n float64) time.Time {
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
	julianDay1970 = 2440587.5
	julianDay2500 = 2634167

	millisPerDay = 86400e3
)

// fromJulianDayOrNanos converts a Julian day up to the year 2500, or nanoseconds since 1970. It
// returns the zero time for other numbers.
func fromJulianDayOrNanos(n float64) time.Time {
	switch {
	case n >= julianDay1970 && n < julianDay2500:
		return time.UnixMilli(int64(math.Round((n - julianDay1970) * millisPerDay))).UTC()
	case n >= 1e17 && n < math.MaxInt64:
		return time.UnixMicro(int64(math.Round(n / 1e3))).UTC()
	}
	return time.Time{}
}
