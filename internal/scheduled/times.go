package scheduled

import (
	"sort"
	"time"

	cron "github.com/netresearch/go-cron"
)

// The cron library only ever sees UTC, because it skips and repeats runs when a zone's offset changes. It
// works on wall times instead, which are the readings of the zone's clocks, written as if they were UTC.

// times returns the first time of a schedule after the given one. That is a whole second in the
// schedule's zone, or the zero time if there is none.
type times func(after time.Time) time.Time

// crontab is an expression of five fields in a zone.
type crontab struct {
	spec *cron.SpecSchedule
	zone *time.Location
}

// day is more than any change of a zone's offset, and less than the time between two changes.
const day = 24 * time.Hour

func (c crontab) next(after time.Time) time.Time {
	const allHours = 1<<24 - 1
	after = after.UTC()

	if c.spec.Hour&allHours == allHours {
		if at, found := c.nextOnTheClock(after); found {
			return at.In(c.zone)
		}
	}

	for wall := c.spec.Next(after.Add(c.offset(after))); !wall.IsZero(); wall = c.spec.Next(wall) {
		if at := c.firstReached(wall); at.After(after) {
			return at.In(c.zone)
		}
	}
	return time.Time{}
}

// nextOnTheClock returns the next moment at which the clocks show a match, even if they show it for the
// second time. It considers only today's offset and tomorrow's.
func (c crontab) nextOnTheClock(after time.Time) (at time.Time, found bool) {
	for _, offset := range []time.Duration{c.offset(after), c.offset(after.Add(day))} {
		wall := c.spec.Next(after.Add(offset))
		at = wall.Add(-offset)
		if !wall.IsZero() && c.offset(at) == offset {
			return at, true
		}
	}
	return time.Time{}, false
}

// firstReached returns when the clocks first show a wall time, or when they jump over it.
func (c crontab) firstReached(wall time.Time) time.Time {
	offsetBefore := c.offset(wall.Add(-day))
	at := wall.Add(-offsetBefore)
	offsetThen := c.offset(at)
	if offsetThen == offsetBefore {
		return at
	}

	changedAt, _ := at.In(c.zone).ZoneBounds()
	at = wall.Add(-offsetThen)
	if at.Before(changedAt) {
		return changedAt
	}
	return at
}

func (c crontab) offset(at time.Time) time.Duration {
	_, seconds := at.In(c.zone).Zone()
	return time.Duration(seconds) * time.Second
}

// latest returns the last time in the range from first through last. It bisects, because the range may have
// years of seconds.
func (next times) latest(first, last time.Time) (at time.Time, found bool) {
	const maxSeconds = 1 << 30 // It fits an int on every platform.
	start := max(first.Unix(), last.Unix()-maxSeconds)
	seconds := int(max(0, last.Unix()-start+1))
	firstFrom := func(second int) time.Time { return next(time.Unix(start+int64(second)-1, 0)) }

	firstTooLate := sort.Search(seconds, func(second int) bool { return firstFrom(second).After(last) })
	if firstTooLate == 0 {
		return time.Time{}, false
	}
	at = firstFrom(firstTooLate - 1)
	return at, !at.IsZero()
}
