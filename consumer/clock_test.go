package consumer_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata" // the zones, on machines that have none

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/store"
)

// A clock that steps back does not postpone a retry by the size of the step.
func TestClockStepsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var back atomic.Int64
		f := newFixtureWithStore(t, store.Options{Now: func() time.Time {
			return time.Now().Add(-time.Duration(back.Load()))
		}})
		last := f.appendPlaced("a")
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.Attempt == 1 {
				return consumer.RetryAfter(10*time.Second, errors.New("not yet"))
			}
			return nil
		}))
		opts.Poll = time.Second

		_, stop := f.run(unavailableSource{}, opts)
		time.Sleep(time.Second)
		f.waitForValue("retrying", `SELECT state FROM outlog_parked`)
		stop() // its timer is the one thing that remembers the old time

		back.Store(int64(10 * time.Hour))
		c, _ := f.run(unavailableSource{}, opts)
		time.Sleep(2 * time.Second)
		require.NoError(t, f.waitApplied(c, last))
	})
}

// Times are stored in UTC, and a retry keeps its delay across a change of daylight saving time.
func TestTimeZoneDoesNotMatter(t *testing.T) {
	for _, tc := range []struct{ name, zone, change string }{
		{name: "half-hour offset without summer time", zone: "Asia/Kolkata", change: "2026-03-29T01:00:00Z"},
		{name: "02:00 becomes 03:00", zone: "Europe/Berlin", change: "2026-03-29T01:00:00Z"},
		{name: "03:00 becomes 02:00", zone: "Europe/Berlin", change: "2026-10-25T01:00:00Z"},
		{name: "02:00 becomes 01:00", zone: "America/New_York", change: "2026-11-01T06:00:00Z"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			zone, err := time.LoadLocation(tc.zone)
			require.NoError(t, err)
			change, err := time.Parse(time.RFC3339, tc.change)
			require.NoError(t, err)
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				now := func() time.Time { return change.Add(time.Since(began) - 30*time.Minute).In(zone) }
				f := newFixtureWithStore(t, store.Options{Now: now})
				last := f.appendPlaced("a")
				opts := withPoll(applyOptions("c", recordThen("c", func(e placedEvent) error {
					require.Equal(t, time.UTC, e.CreatedAt.Location())
					require.Equal(t, change.Add(-30*time.Minute), e.CreatedAt)
					if e.Attempt == 1 {
						return consumer.RetryAfter(time.Hour, errors.New("again"))
					}
					return nil
				})), time.Minute)

				_, stop := f.run(unavailableSource{}, opts)
				time.Sleep(59 * time.Minute)
				f.waitForValue("retrying", `SELECT state FROM outlog_parked WHERE position = ?`, last)

				time.Sleep(2 * time.Minute)
				f.waitForCount(0, `outlog_parked`)
				stop()
				require.Equal(t, "a1", f.effects("c"))
				applied := f.queryInt(`SELECT applied_at FROM outlog_inbox`)
				require.WithinDuration(t, change.Add(30*time.Minute), time.UnixMicro(applied), time.Second)
			})
		})
	}
}

// An event that is parked while the clock is a day ahead is retried soon after the clock is corrected.
func TestClockAheadForAMoment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		f := newFixtureWithStore(t, store.Options{Now: func() time.Time {
			return time.Now().Add(time.Duration(ahead.Load()))
		}})
		opts := applyOptions("c", recordThen("c", func(e placedEvent) error {
			if e.Attempt == 1 {
				ahead.Store(int64(24 * time.Hour))
				return consumer.RetryAfter(500*time.Millisecond, errors.New("once"))
			}
			return nil
		}))
		opts.Poll = 300 * time.Millisecond
		f.run(nil, opts)
		f.waitForCount(0, `outlog_parked WHERE 1 = (SELECT count(*) FROM outlog_consumers)`)
		time.Sleep(50 * time.Millisecond)

		f.appendPlaced("a")
		f.waitForCount(1, `outlog_parked`)

		ahead.Store(0)
		// The consumer checks the clock every five polls (clockCheckPolls), which is 1.5 s here.
		require.Eventually(t, func() bool { return f.effects("c") == "a1" }, 3*time.Second, 10*time.Millisecond)
	})
}
