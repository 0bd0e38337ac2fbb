package admin

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"outlog/internal/base/units"
	"outlog/outbox"
)

// ParseAggregate parses TYPE/ID. It splits at the first slash, so the id may contain slashes.
func ParseAggregate(text string) (a outbox.Aggregate, err error) {
	var ok bool
	if a.Type, a.ID, ok = strings.Cut(text, "/"); !ok || a.Type == "" || a.ID == "" {
		return a, fmt.Errorf("%q is not TYPE/ID", text)
	}
	return a, nil
}

// timeLayouts are the formats that ParseSince accepts. A time without a zone is in UTC, like all
// times that outlog prints.
var timeLayouts = []string{
	time.RFC3339,
	"2006-01-02T15:04Z07:00",
	"2006-01-02T15:04:05",
	"2006-01-02T15:04",
	time.DateOnly,
}

// ParseSince parses a duration before now, a date, a time in any format that outlog prints, or a
// time of day within the last 24 hours.
func ParseSince(text string, now time.Time) (time.Time, error) {
	trimmed := strings.TrimSuffix(strings.TrimSuffix(strings.TrimSpace(text), " UTC"), " ago")
	if ago, err := units.ParseDuration(trimmed); err == nil {
		if ago >= 0 {
			return now.Add(-ago), nil
		}
	}

	for _, layout := range timeLayouts {
		if t, err := time.Parse(layout, strings.Replace(trimmed, " ", "T", 1)); err == nil {
			return t, nil
		}
	}

	today := now.UTC().Format(time.DateOnly)
	for _, layout := range []string{time.TimeOnly, "15:04"} {
		t, err := time.Parse(time.DateOnly+layout, today+trimmed)
		if err != nil {
			continue
		}
		if t.After(now) {
			t = t.AddDate(0, 0, -1) // The user means yesterday.
		}
		return t, nil
	}

	return time.Time{}, fmt.Errorf(
		"invalid time %q; write 2026-12-01, 2026-12-01 03:10 (UTC), or a duration such as 10m", text)
}

// IsDate reports whether ParseSince reads a text as a date without a time.
func IsDate(text string) bool {
	_, err := time.Parse(time.DateOnly, strings.TrimSuffix(strings.TrimSpace(text), " UTC"))
	return err == nil
}

// ParseStatus parses a status code such as 422, or a class such as 5xx, into an inclusive range.
func ParseStatus(text string) (lowest, highest int, err error) {
	text = strings.ToLower(strings.TrimSpace(text))
	lowest, errLowest := strconv.Atoi(strings.ReplaceAll(text, "x", "0"))
	highest, errHighest := strconv.Atoi(strings.ReplaceAll(text, "x", "9"))
	if errLowest != nil || errHighest != nil || lowest <= 0 {
		return 0, 0, errors.New("write a number such as 422, or a class such as 5xx")
	}
	return lowest, highest, nil
}
