package consumer_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/store"
)

// appendDelayed appends an event that is not delivered before wait has passed.
func (f *consumerFixture) appendDelayed(aggregate string, wait time.Duration) (position int64) {
	f.t.Helper()
	event := orderEvent(aggregate, "Placed")
	event.NotBefore = f.db.Now().Add(wait)
	return f.appendEvents(event)[0].Position
}

// recordingOptionsOfKind returns options whose "apply" or "do" handler records effects.
func recordingOptionsOfKind(f *consumerFixture, kind string) consumer.Options {
	opts := withPoll(recordingOptions("c"), time.Minute)
	if kind == "do" {
		opts.Concurrency = 1
		opts.Routes = []consumer.Route{consumer.Do("Placed", func(ctx context.Context, e placedEvent) error {
			return f.db.Update(ctx, func(tx *store.Tx) error { return recordEffect(ctx, tx, "c", e) })
		})}
	}
	return opts
}

// TestDelayedEvent: it is not delivered before its time, and then at once. Later
// events of its aggregate wait for it, others do not, and a restart makes no
// difference.
func TestDelayedEvent(t *testing.T) {
	for _, kind := range []string{"apply", "do"} {
		t.Run(kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				f.appendPlaced("a")
				inOneHour := f.appendDelayed("a", time.Hour)
				due := time.Now().Add(time.Hour)
				f.appendPlaced("b", "a", "b")
				f.appendDelayed("b", -time.Hour) // long over
				for i := range 40 {              // enough for inbox rows by the run, with one in their middle
					f.appendPlaced(fmt.Sprint("c", i, "v"))
				}
				inTwoHours := f.appendDelayed("d", 2*time.Hour)
				last := f.appendPlaced("d")

				// Only the delayed events and those behind them wait.
				const undelayed = 45 // a1, three of b, forty of c, and z
				c, stop := f.run(unavailableSource{}, recordingOptionsOfKind(f, kind))
				require.NoError(t, f.waitApplied(c, f.appendPlaced("z")))
				err := f.waitApplied(c, inOneHour)
				require.ErrorIs(t, err, consumer.ErrParked)
				require.ErrorContains(t, err, "is delayed at consumer c: waits for its time")
				require.ErrorIs(t, f.waitApplied(c, last), consumer.ErrParked)
				const selectEffects = `SELECT group_concat(aggregate || version, ' ' ORDER BY aggregate, n) FROM effects
					WHERE aggregate IN ('a', 'b', 'd')`
				f.waitForValue("a1 b1 b2 b3", selectEffects)
				f.waitForCount(undelayed, `effects`)
				f.waitForCount(undelayed, `outlog_inbox`)
				f.waitForValue("delayed0 blocked0 delayed0 blocked0",
					`SELECT group_concat(state || attempts, ' ' ORDER BY position) FROM outlog_parked`)
				stop()

				// After a restart, the event waits until its last millisecond.
				c, _ = f.run(unavailableSource{}, recordingOptionsOfKind(f, kind))
				time.Sleep(time.Until(due) - time.Millisecond)
				synctest.Wait()
				f.waitForCount(undelayed, `effects`)

				time.Sleep(2 * time.Millisecond)
				require.NoError(t, f.waitApplied(c, inOneHour))
				require.Less(t, time.Since(due), time.Second)
				f.waitForValue("a1 a2 a3 b1 b2 b3", selectEffects)
				require.Less(t, c.Status().Engine.Latency.Sum, 1.5*3600,
					"only the blocked event's hour counts as latency, not the delayed one's")
				require.ErrorIs(t, f.waitApplied(c, inTwoHours), consumer.ErrParked)

				time.Sleep(time.Hour)
				require.NoError(t, f.waitApplied(c, inTwoHours))
				f.waitForValue("a1 a2 a3 b1 b2 b3 d1 d2", selectEffects)
				require.Zero(t, c.Status().Failed)
			})
		})
	}
}

// TestDelayedBehindAFailure: an event whose aggregate is freed before its time
// still waits for it.
func TestDelayedBehindAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		inOneHour := f.appendDelayed("a", time.Hour)
		tries := 0
		c, _ := f.run(unavailableSource{}, withPoll(applyOptions("c", recordThen("c", func(placedEvent) error {
			tries++
			if tries < 3 {
				return fmt.Errorf("not yet")
			}
			return nil
		})), time.Minute))

		time.Sleep(30 * time.Minute)
		f.waitForValue("a1", `SELECT group_concat(aggregate || version) FROM effects`)
		f.waitForValue("delayed", `SELECT state FROM outlog_parked`)

		time.Sleep(31 * time.Minute)
		require.NoError(t, f.waitApplied(c, inOneHour))
		f.waitForValue("a1,a2", `SELECT group_concat(aggregate || version) FROM effects`)
		require.Equal(t, 4, tries)
	})
}

// The failure time does not include an event's delay.
// Otherwise the event would be reported as failing for an hour.
func TestFailureTimeExcludesDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendDelayed("a", time.Hour)

		f.run(unavailableSource{}, withPoll(applyOptions("c", recordThen("c", func(placedEvent) error {
			return fmt.Errorf("no")
		})), time.Minute))
		time.Sleep(time.Hour + 10*time.Second)

		// The first failure moves parked_at from the start of the delay to its end.
		f.waitForCount(1, `outlog_parked WHERE attempts > 1`)
		micros := f.queryInt(`SELECT parked_at - created_at FROM outlog_parked JOIN outbox USING (event_id)`)
		require.Equal(t, time.Hour, (time.Duration(micros) * time.Microsecond).Truncate(time.Hour))
	})
}

// TestDelayedWhenTheClockStepsBack: NotBefore is a wall-clock time, not a duration.
func TestDelayedWhenTheClockStepsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var back time.Duration
		f := newFixtureWithStore(t, store.Options{Now: func() time.Time { return time.Now().Add(-back) }})
		inOneHour := f.appendDelayed("a", time.Hour)
		_, stop := f.run(unavailableSource{}, withPoll(recordingOptions("c"), time.Minute))
		f.waitForValue("delayed", `SELECT state FROM outlog_parked`)
		stop()

		back = 5 * time.Hour
		c, _ := f.run(unavailableSource{}, withPoll(recordingOptions("c"), time.Minute))
		time.Sleep(5 * time.Hour)
		f.waitForValue("delayed", `SELECT state FROM outlog_parked`)

		time.Sleep(61 * time.Minute)
		require.NoError(t, f.waitApplied(c, inOneHour))
	})
}

// TestDamagedNotBeforeIsDead: plain SQL can append an event whose not_before is not a time.
func TestDamagedNotBeforeIsDead(t *testing.T) {
	f := newFixture(t)
	f.exec(`INSERT INTO outbox
		(event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, headers, created_at)
		VALUES ('01JZZZZZZZZZZZZZZZZZZZZZZ1', 'order', 'a', 1, 0, 'Placed', x'226122', '{"not_before":"soon"}', 0)`)

	c, _ := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, f.appendPlaced("b")))

	f.waitForValue("dead1",
		`SELECT state || attempts FROM outlog_parked WHERE last_error LIKE '%header not_before of event%cannot parse%'`)
}

// TestClockMovesDuringACheckpoint moves a test's clock just after the dispatcher has found nothing due.
// The clock then stands still, and the event that has become due must be handled anyway.
func TestClockMovesDuringACheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var elapsed atomic.Int64
		f := newFixtureWithStore(t, store.Options{Now: func() time.Time {
			return start.Add(time.Duration(elapsed.Load()))
		}})
		position := f.appendDelayed("a", time.Minute)

		opts := baseOptions("c")
		opts.Routes = []consumer.Route{doRoute(succeed)}
		opts.Engine.Failpoint = func(point string) error {
			if point == "consumer.after-handler" {
				elapsed.Store(int64(time.Hour))
			}
			return nil
		}

		f.run(unavailableSource{}, opts)
		f.waitForCount(1, `outlog_inbox WHERE position = ?`, position)
	})
}
