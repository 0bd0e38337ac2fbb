package scheduled

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"

	"outlog/internal/base/units"
)

// everyPrefix begins an expression that is an interval.
const everyPrefix = "@every "

// maxYearsBetweenTimes is how long the 29th of February can take to fall on the same weekday again.
const maxYearsBetweenTimes = 40

// parser reads a crontab's syntax. Either day field may match, unless one of them begins with a star.
var parser = cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow |
	cron.DowOrDom | cron.StepWildcard | cron.DomL | cron.Descriptor).WithMaxSearchYears(maxYearsBetweenTimes + 1)

// field is one of the five fields of a crontab.
type field struct {
	name string

	// wholeCycle is the step that is as long as the field's cycle, and first is the value that it stands for. The
	// parser refuses it together with the longer steps, which do not mean what they say.
	wholeCycle, first string
}

var fields = []field{
	{name: "minute (0-59)", wholeCycle: "*/60", first: "0"},
	{name: "hour (0-23)", wholeCycle: "*/24", first: "0"},
	{name: "day (1-31 or L)"},
	{name: "month (1-12 or jan-dec)", wholeCycle: "*/12", first: "1"},
	{name: "weekday (0-7 or sun-sat)"},
}

// ParseTimes returns a function that finds the first time of an expression after a given one.
func ParseTimes(expression string, zone *time.Location) (func(after time.Time) time.Time, error) {
	return parseTimes(expression, zone)
}

// parseTimes returns the times of an expression in a zone.
func parseTimes(expression string, zone *time.Location) (times, error) {
	expression = normalize(expression)
	if interval, isInterval := strings.CutPrefix(expression, everyPrefix); isInterval {
		return parseInterval(interval, zone)
	}
	if expression == "@reboot" {
		return nil, errors.New("@reboot is not a time; run that command before outlog starts, " +
			"for example in the container's entry point, or with ExecStartPre in its systemd unit")
	}
	if strings.Contains(expression, "=") {
		return nil, errors.New("must not have a time zone; a schedule has Location for that, and backups use the machine's")
	}

	parsed, _ := parser.Parse(expression) // Its errors name options that a user cannot set.
	spec, isCrontab := parsed.(*cron.SpecSchedule)
	if !isCrontab {
		return nil, explainRefusal(expression)
	}
	if spec.Next(time.Unix(0, 0).UTC()).IsZero() {
		return nil, errors.New("no year has this day in this month")
	}
	return crontab{spec, zone}.next, nil
}

// normalize rewrites the spellings that the parser refuses, although they have only one meaning.
func normalize(expression string) string {
	words := strings.Fields(expression)
	for i, word := range words {
		if strings.HasPrefix(word, "@") {
			words[i] = strings.ToLower(word)
		} else if len(words) == len(fields) && word == fields[i].wholeCycle {
			words[i] = fields[i].first
		}
	}
	return strings.Join(words, " ")
}

// explainRefusal names the first field that is invalid by itself.
func explainRefusal(expression string) error {
	errForm := errors.New("must be five fields such as 30 2 * * *, a word such as @daily, or an interval such as @every 90s")
	words := strings.Fields(expression)
	if len(words) != len(fields) {
		return errForm
	}

	for i, word := range words {
		alone := slices.Repeat([]string{"*"}, len(fields))
		alone[i] = word
		if _, err := parser.Parse(strings.Join(alone, " ")); err != nil {
			return fmt.Errorf("%q is not a valid %s; write *, a value, a range such as 1-5, a list, "+
				"or a step such as */2 that is shorter than its range; for a longer interval, use @every", word, fields[i].name)
		}
	}
	return errForm
}

func parseInterval(text string, zone *time.Location) (times, error) {
	errInvalid := errors.New("@every needs a whole number of seconds, with a unit, such as 90s, 12h or 1d")
	interval, err := units.ParseDuration(text)
	if err != nil {
		return nil, errInvalid
	}
	if interval <= 0 || interval%time.Second != 0 {
		return nil, errInvalid
	}
	return func(after time.Time) time.Time { return after.Truncate(interval).Add(interval).In(zone) }, nil
}
