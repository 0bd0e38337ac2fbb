// Package human formats numbers, durations, sizes and user-supplied text for display. Commands,
// pages and messages all use it, so that a value reads the same everywhere.
package human

import (
	"fmt"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
)

// Number formats n with commas between thousands.
func Number(n int64) string { return humanize.Comma(n) }

// Count formats a number with a noun: "1 row", "1,200 rows".
func Count(n int64, singular, plural string) string {
	if n == 1 {
		return "1 " + singular
	}
	return Number(n) + " " + plural
}

// Duration formats d with at most two units, rounded down: "12ms", "1.5s", "45s", "3h 5m".
// A positive duration is at least "1ms", and a negative duration is "0s".
func Duration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return strings.TrimSuffix(fmt.Sprintf("%dd %dh", d/day, d%day/time.Hour), " 0h")
	case d >= time.Hour:
		return strings.TrimSuffix(fmt.Sprintf("%dh %dm", d/time.Hour, d%time.Hour/time.Minute), " 0m")
	case d >= time.Minute:
		return strings.TrimSuffix(fmt.Sprintf("%dm %ds", d/time.Minute, d%time.Minute/time.Second), " 0s")
	case d >= 5*time.Second:
		return d.Truncate(time.Second).String()
	case d >= time.Second:
		return d.Truncate(100 * time.Millisecond).String()
	case d > 0:
		return max(d.Truncate(time.Millisecond), time.Millisecond).String()
	}
	return "0s"
}

// Size formats a number of bytes: "512 B", "80.5 KiB", "232 MiB". A negative size is "unknown".
func Size(n int64) string {
	if n < 0 {
		return "unknown"
	}

	units := []string{"B", "KiB", "MiB", "GiB", "TiB"}
	value := float64(n)
	for value >= 1024 && len(units) > 1 {
		value /= 1024
		units = units[1:]
	}

	if n < 1024 || value >= 100 {
		return fmt.Sprintf("%.0f %s", value, units[0])
	}
	return fmt.Sprintf("%.1f %s", value, units[0])
}
