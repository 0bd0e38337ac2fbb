package appfile

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"outlog/internal/base/ownheader"
	"outlog/outbox"
)

// The log wants the times of a delayed event in RFC 3339. In the outbox table, they may have any
// unambiguous format of created_at. Headers are no part of a row's identity, so rewriting them is safe.

// timeHeaders are the headers that hold such a time, each with SQL that yields a valid one.
var timeHeaders = []struct{ name, exampleSQL string }{
	{outbox.NotBefore, `strftime('%Y-%m-%dT%H:%M:%fZ', 'now', '+1 day')`},
	{ownheader.Supersedes, `strftime('%Y-%m-%dT%H:%M:%fZ', 'now')`},
}

// layoutsWithoutZone often hold a local time. Read as UTC, it would send or cancel a reminder hours off.
var layoutsWithoutZone = []string{
	"2006-01-02 15:04:05",
	"2006-01-02T15:04:05",
	"2006-01-02 15:04",
	"2006-01-02T15:04",
	"2006-01-02",
}

// minYearOfNumber keeps a delay in milliseconds from being read as a time in the past.
const minYearOfNumber = 2020

// normalizeTimeHeaders rewrites the timeHeaders in a form that both Go and SQLite can read. It returns
// an error for an ambiguous time, and leaves a value that is no time at all for the log to refuse.
func normalizeTimeHeaders(headers map[string]string) error {
	for _, header := range timeHeaders {
		value, isSet := headers[header.name]
		if !isSet || ownheader.IsSQLiteTime(value) {
			continue
		}

		at := parseTime(value)
		if problem := ambiguityOf(strings.TrimSpace(value), at); problem != "" {
			return fmt.Errorf("the header %s is %.40q, which %s; in SQL, write %s",
				header.name, value, problem, header.exampleSQL)
		}
		if !at.IsZero() {
			headers[header.name] = at.Format(time.RFC3339Nano)
		}
	}
	return nil
}

// ambiguityOf says why a text may not mean the time that was parsed from it, or returns "".
func ambiguityOf(text string, parsed time.Time) string {
	if !parseWithLayouts(layoutsWithoutZone, text).IsZero() {
		return "has no time zone"
	}

	_, err := strconv.ParseFloat(text, 64)
	if isNumber := err == nil; isNumber && parsed.Year() < minYearOfNumber {
		return fmt.Sprint("is not a time in or after ", minYearOfNumber)
	}
	return ""
}
