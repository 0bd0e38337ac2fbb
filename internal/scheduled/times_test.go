package scheduled

import (
	"math/rand/v2"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// alarmClock is a user's own arithmetic for an expression.
type alarmClock struct {
	expression string
	isHourly   bool // It rings whenever the clocks show a match, and not when they first reach or pass it.
	matches    func(wall time.Time) bool
}

func isMidnight(wall time.Time) bool { return wall.Hour() == 0 && wall.Minute() == 0 }

var alarmClocks = []alarmClock{
	{expression: "30 2 * * *", matches: func(w time.Time) bool { return w.Hour() == 2 && w.Minute() == 30 }},
	{expression: "30 1,23 * * *", matches: func(w time.Time) bool { return (w.Hour() == 1 || w.Hour() == 23) && w.Minute() == 30 }},
	{expression: "@daily", matches: isMidnight},
	{expression: "0 0 L * *", matches: func(w time.Time) bool { return isMidnight(w) && w.AddDate(0, 0, 1).Day() == 1 }},
	{expression: "0 0 13 * 7", matches: func(w time.Time) bool { return isMidnight(w) && (w.Day() == 13 || w.Weekday() == time.Sunday) }},
	{expression: "30 * * * *", isHourly: true, matches: func(w time.Time) bool { return w.Minute() == 30 }},
	{expression: "*/15 * * * *", isHourly: true, matches: func(time.Time) bool { return true }},
	{expression: "0 * * * mon", isHourly: true, matches: func(w time.Time) bool { return w.Minute() == 0 && w.Weekday() == time.Monday }},
}

// These zones change at midnight, by half an hour or two hours, backwards in summer, or four times a year.
var oddZones = []string{
	"UTC", "Europe/Dublin", "America/New_York", "America/Santiago", "America/Havana", "America/St_Johns",
	"America/Nuuk", "Africa/Cairo", "Africa/Casablanca", "Australia/Lord_Howe", "Pacific/Chatham", "Antarctica/Troll",
}

// TestTimesInZones watches the clocks of a zone for a leap year.
func TestTimesInZones(t *testing.T) {
	for _, name := range append([]string{"Europe/Berlin"}, testkit.SampleEvery(len(oddZones), oddZones)...) {
		t.Run(name, func(t *testing.T) {
			zone, err := time.LoadLocation(name)
			require.NoError(t, err)
			for _, clock := range alarmClocks {
				watchForAYear(t, clock, zone)
			}
		})
	}
}

func watchForAYear(t *testing.T, clock alarmClock, zone *time.Location) {
	const step = 15 * time.Minute
	wallOf := func(at time.Time) time.Time {
		_, offset := at.In(zone).Zone()
		return at.Add(time.Duration(offset) * time.Second)
	}
	next, err := parseTimes(clock.expression, zone)
	require.NoError(t, err)

	start := time.Date(2028, 1, 5, 0, 0, 0, 0, time.UTC)
	reached := wallOf(start)
	expected := next(start)
	for now := start.Add(step); now.Before(start.AddDate(1, 0, 0)); now = now.Add(step) {
		rings := false
		for reached.Before(wallOf(now)) {
			reached = reached.Add(step)
			rings = rings || clock.matches(reached)
		}
		if clock.isHourly {
			rings = clock.matches(wallOf(now))
		}

		// The next time must not depend on when it is asked for.
		following := next(now)
		if expected.Equal(now) != rings || (!rings && !following.Equal(expected)) {
			t.Fatalf("%q at %v: rings = %v, but the next time was %v, and is %v", clock.expression, now.In(zone), rings, expected, following)
		}
		expected = following
	}
}

func TestLatestIsTheLastTimeInItsRange(t *testing.T) {
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	berlin, err := time.LoadLocation("Europe/Berlin")
	require.NoError(t, err)

	for _, expression := range []string{"30 2 * * *", "7 * * * *", "0 0 1 * *", "@every 7m"} {
		next, err := parseTimes(expression, berlin)
		require.NoError(t, err)
		for range 50 {
			first := time.Date(2027, 3, 25, 0, random.IntN(6000), 0, 0, time.UTC)
			last := first.Add(time.Duration(random.IntN(7000)-1000) * time.Minute)
			var want time.Time
			for at := next(first.Add(-time.Second)); !at.After(last); at = next(at) {
				want = at
			}

			got, found := next.latest(first, last)

			require.Equal(t, !want.IsZero(), found)
			require.True(t, got.Equal(want), "%q from %v through %v: %v", expression, first, last, got)
		}
	}
}

func TestInvalidExpressionsAreRefused(t *testing.T) {
	for _, expression := range []string{
		"", "0 0 30 2 *", "0 0 31 4 *", "*/90 * * * *", "0 30 2 * * *", "0 24 * * *", "TZ=UTC", "TZ=UTC 0 0 * * *",
		"@every 0s", "@every -1h", "@every 1500ms", "@every 1mo", "@every_aligned 1h", "@reboot", "@triggered", "H * * * *",
	} {
		_, err := parseTimes(expression, time.UTC)
		require.Error(t, err, expression)
	}
}
