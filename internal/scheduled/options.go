package scheduled

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	"outlog/outbox"
	"outlog/schedule"
)

var validName = regexp.MustCompile(`^[\w.-]{1,64}$`)

// Check calls refuse for each invalid field of a node's schedules.
func Check(schedules []schedule.Options, refuse func(field, value, reason string)) {
	isUsed := map[string]bool{}
	for i, s := range schedules {
		prefix := fmt.Sprintf("Schedules[%d].", i)

		if !validName.MatchString(s.Name) {
			refuse(prefix+"Name", s.Name, "must have 1 to 64 letters, digits, '-', '_' and '.'")
		} else if isUsed[s.Name] {
			refuse(prefix+"Name", s.Name, "an earlier schedule has this name")
		}
		isUsed[s.Name] = true

		if s.Event.Name() == "" {
			refuse(prefix+"Event", "", "is required; make it with event.Define[schedule.Run]")
		}
		if _, err := parseTimes(s.Cron, zoneOf(s)); err != nil {
			refuse(prefix+"Cron", s.Cron, err.Error())
		}

		if s.Expires != 0 && s.Expires < time.Second {
			refuse(prefix+"Expires", s.Expires.String(), "must be zero, or at least a second")
		}

		needsZone := !strings.HasPrefix(normalize(s.Cron), everyPrefix)
		if needsZone && s.Location == nil {
			refuse(prefix+"Location", "", "is required, such as time.UTC")
		}
		if needsZone && isUnloadedLocal(s.Location) {
			refuse(prefix+"Location", "time.Local", fmt.Sprintf("is UTC, because TZ=%s cannot be loaded; "+
				"set TZ to a name like Europe/Berlin, and import time/tzdata if the machine has no zone files", os.Getenv("TZ")))
		}
	}
}

// utcName matches the values of TZ that mean UTC, whether or not they can be loaded.
var utcName = regexp.MustCompile(`^:?((Etc/)?(UTC|GMT|UCT|Universal|Zulu)([+-]?0+)?)?$`)

// isUnloadedLocal reports whether zone is the local one, for which package time has silently taken UTC instead of TZ.
func isUnloadedLocal(zone *time.Location) bool {
	isLocal := zone == time.Local && zone != time.UTC // A program may have assigned time.UTC.
	return isLocal && zone.String() == "UTC" && !utcName.MatchString(os.Getenv("TZ"))
}

// CheckEvents calls refuse for each schedule whose runs the log would not accept. Check must have passed.
func CheckEvents(schedules []schedule.Options, log *outbox.Engine, refuse func(field, value, reason string)) {
	for i, s := range schedules {
		if err := log.Validate(newRun(s, time.Unix(0, 0).UTC())); err != nil {
			refuse(fmt.Sprintf("Schedules[%d].Event", i), s.Event.Name(), err.Error())
		}
	}
}

// TimeLayout shows a time of a schedule to people.
const TimeLayout = "Mon 2006-01-02 15:04:05 MST"

// NextTimes returns the first times of a schedule after now. Check must have passed.
func NextTimes(s schedule.Options, now time.Time, count int) (times []time.Time) {
	next, _ := parseTimes(s.Cron, zoneOf(s))
	for range count {
		now = next(now)
		times = append(times, now)
	}
	return times
}

func zoneOf(s schedule.Options) *time.Location { return cmp.Or(s.Location, time.UTC) }
