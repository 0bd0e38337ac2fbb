// Package units parses durations and sizes as people type them, and refuses spellings that
// have more than one meaning.
package units

import (
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
)

const (
	day         = 24 * time.Hour
	maxDuration = 65535 * day // about 179 years
)

var (
	durationPart = regexp.MustCompile(`^\s*(\d+\.?\d*|\.\d+)\s*([\pL]+)\s*`)
	monthOrYear  = regexp.MustCompile(`^(M|(?i:mo|mon|months?|y|yrs?|years?))$`)

	// thousandsSeparated matches numbers whose commas can only separate thousands.
	thousandsSeparated = regexp.MustCompile(`^\d{1,3}((,\d{3}){2,}\s*[A-Za-z]*|,\d{3}\s*[Bb]?)$`)
)

var durationUnits = []struct {
	names  string // Each name has a space on both sides.
	length time.Duration
}{
	{" ns ", time.Nanosecond},
	{" us µs μs ", time.Microsecond},
	{" ms millisecond milliseconds ", time.Millisecond},
	{" s sec secs second seconds ", time.Second},
	{" m min mins minute minutes ", time.Minute},
	{" h hr hrs hour hours ", time.Hour},
	{" d day days ", day},
	{" w week weeks ", 7 * day},
}

// ParseDuration parses a Go duration (90s, 1h30m), or one with days, weeks and spelled-out
// units (30d, 2w, 30 days). It refuses months and years, whose length varies.
func ParseDuration(text string) (time.Duration, error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}

	invalid := fmt.Errorf("invalid duration %q; write one such as 90s, 12h or 30d", text)
	var sum time.Duration
	rest := text
	for {
		match := durationPart.FindStringSubmatch(rest)
		if match == nil {
			if strings.Contains(text, ",") {
				return 0, fmt.Errorf("invalid duration %q; use a decimal point instead of the comma, as in 1.5h", text)
			}
			return 0, invalid
		}

		number, unit := match[1], match[2]
		if monthOrYear.MatchString(unit) {
			return 0, fmt.Errorf(
				"invalid duration %q: months and years vary in length; write days, such as 30d or 365d", text)
		}
		d, ok := parseDurationPart(number, unit)
		if !ok || d > maxDuration-sum {
			return 0, invalid
		}

		sum += d
		rest = rest[len(match[0]):]
		if rest == "" {
			return sum, nil
		}
	}
}

// parseDurationPart multiplies a decimal number by a unit, without rounding errors. It returns
// false if the unit is unknown or the result is too large.
func parseDurationPart(number, unit string) (time.Duration, bool) {
	for _, u := range durationUnits {
		if !strings.Contains(u.names, " "+strings.ToLower(unit)+" ") {
			continue
		}

		// time.ParseDuration has no days or weeks, so they are parsed as hours and then multiplied.
		goUnit, factor := strings.Fields(u.names)[0], time.Duration(1)
		if u.length > time.Hour {
			goUnit, factor = "h", u.length/time.Hour
		}
		d, err := time.ParseDuration(number + goUnit)
		if err != nil {
			return 0, false
		}
		return d * factor, d <= maxDuration/factor
	}
	return 0, false
}

// ParseSize parses a number of bytes, with or without a unit (20GiB, 500 MB). It refuses a
// comma that could be a decimal comma.
func ParseSize(text string) (int64, error) {
	if strings.Contains(text, ",") && !thousandsSeparated.MatchString(text) {
		return 0, fmt.Errorf(
			"invalid size %q: the comma is ambiguous; use a decimal point (1.5GB) or no separator (1500MB)", text)
	}

	n, err := humanize.ParseBytes(text)
	isValid := err == nil && n <= math.MaxInt64/2
	if !isValid {
		return 0, fmt.Errorf("invalid size %q; write one such as 20GiB, 500MB or 1048576", text)
	}
	return int64(n), nil
}
