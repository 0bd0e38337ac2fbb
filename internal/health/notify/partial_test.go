package notify

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/outbox"
	"outlog/store"
)

// appendToNewAggregate appends an event of its own aggregate.
func (f *nodeFixture) appendToNewAggregate(eventType string, data int) {
	require.NoError(f.t, f.Update(f.t.Context(), func(tx *store.Tx) error {
		_, err := f.Append(f.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint("added-", f.aggregates.Add(1)), Type: eventType, Data: data})
		return err
	}))
}

// appendAtIntervals appends an event at each interval.
func (f *nodeFixture) appendAtIntervals(eventType string, data, events int, every time.Duration) {
	for range events {
		f.appendToNewAggregate(eventType, data)
		time.Sleep(every)
	}
}

func (f *nodeFixture) headline() string { return health.Headline(f.Health(f.t.Context())) }

func (f *nodeFixture) pauseFor(d time.Duration) {
	_, err := admin.Pause(f.t.Context(), f.Store().Engine(), "crm", "")
	require.NoError(f.t, err)
	f.place(40, nil)
	time.Sleep(d)
}

// TestGrowthNamesTheCommonestError of failing and of dead events, without its response.
func TestGrowthNamesTheCommonestError(t *testing.T) {
	testkit.OnlyWhole(t)
	for state, wrap := range map[string]func(error) error{"failing": func(err error) error { return err }, "dead": consumer.Permanent} {
		synctest.Test(t, func(t *testing.T) {
			f := newNodeFixture(t, health.Limit{})
			f.errorOf.Store(1, wrap(errors.New("unknown customer\nno such row")))
			f.errorOf.Store(2, wrap(errors.New("invalid schema\nthe field total is missing")))
			f.appendToNewAggregate("Placed", 1)
			f.appendAtIntervals("Placed", accepted, 40, 10*time.Second)
			for range 12 {
				f.appendToNewAggregate("Placed", 2)
				f.appendAtIntervals("Placed", accepted, 1, time.Second)
			}
			f.appendToNewAggregate("Placed", 1)
			f.appendAtIntervals("Placed", accepted, 40, 10*time.Second)
			require.Equal(t, []rules.MessageKind{rules.Alarm, rules.Worse}, f.messageKinds())
			require.Contains(t, f.messageTexts()[0], "unknown customer")
			require.Contains(t, f.messageTexts()[1], "invalid schema")
			require.NotContains(t, f.messageTexts()[1], "the field total")
			require.NotContains(t, f.messageTexts()[1], "unknown customer")
			reasons, _ := f.stateAfter(0)
			require.Regexp(t, "14 "+state+` events, most often with the error of order/added-\d+: invalid schema`, reasons)
		})
	}
}

// TestPartialRepairOutlastsARestart: growth counts from what the repair has left.
func TestPartialRepairOutlastsARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		f.setAnswer(0, consumer.Permanent(errors.New("no")))
		die := func(events int) {
			f.appendAtIntervals("Placed", 1, events, 0)
			time.Sleep(time.Second)
			f.appendToNewAggregate("Placed", accepted)
		}
		die(12)
		time.Sleep(time.Minute)
		f.stop()
		f.editLog(`DELETE FROM outlog_parked WHERE position > 1`)
		f.start()
		time.Sleep(time.Minute)
		die(12)
		f.restart()
		time.Sleep(time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.Worse}, f.messageKinds())
	})
}

// TestRandomSilence: a target is silent exactly when outlog has run for silent_after without an event for it,
// whatever has become of the earlier ones.
func TestRandomSilence(t *testing.T) {
	testkit.OnlyWhole(t)
	const limit = 4 * time.Minute
	for round := range uint64(6) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(testkit.Seed(t), round))
			f := newNodeFixture(t, health.Limit{SilentAfter: limit})
			f.errorOf.Store(1, errors.New("it keeps failing"))
			f.errorOf.Store(2, consumer.Permanent(errors.New("it is dead")))
			var quiet time.Duration
			for range 30 {
				switch random.IntN(12) {
				case 0, 1:
					f.appendToNewAggregate("Placed", []int{accepted, 1, 2}[random.IntN(3)])
					quiet = 0
				case 2:
					f.place(1, map[string]string{outbox.NotBefore: time.Now().Add(100 * time.Hour).Format(time.RFC3339)})
					quiet = 0
				case 3:
					f.stop()
					time.Sleep(time.Duration(random.IntN(20)) * time.Minute)
					f.start()
				default:
					f.appendToNewAggregate("Renamed", accepted)
				}
				time.Sleep(70 * time.Second)
				quiet += 70 * time.Second
				reasons, _ := f.stateAfter(0)
				if quiet > limit {
					require.Contains(t, reasons, "crm has had no new event since")
				} else {
					require.NotContains(t, reasons, "no new event")
				}
			}
		})
	}
}

// TestSilenceIsOneIncident, which ends with the next event. Skipped events do not end it, and
// neither a weekend without outlog nor events that wait are silence.
func TestSilenceIsOneIncident(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{SilentAfter: 5 * time.Minute})
		f.appendAtIntervals("Placed", accepted, 1, time.Minute)
		f.stop()
		time.Sleep(48 * time.Hour)
		f.start()
		time.Sleep(3 * time.Minute)
		f.appendAtIntervals("Placed", accepted, 1, 4*time.Minute)
		require.Empty(t, f.messageKinds())
		f.appendAtIntervals("Renamed", accepted, 3, time.Minute)
		f.restart()
		f.appendAtIntervals("Placed", skipped, 3, time.Minute+time.Second)
		require.Equal(t, []rules.MessageKind{rules.Alarm}, f.messageKinds())
		require.Len(t, f.history("trouble"), 1)
		require.Equal(t, "No events are coming for crm.", f.headline())
		require.Equal(t, "silent", health.ConsumerVerdict(f.Health(t.Context()), "crm").State)
		f.appendAtIntervals("Placed", accepted, 1, 2*time.Minute)
		f.pauseFor(7 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, f.messageKinds())
	})
}

// TestLongJobIsNoSilence, although it has no success for longer than silent_after.
func TestLongJobIsNoSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{SilentAfter: 3 * time.Minute})
		f.setAnswer(2*time.Minute, nil)
		time.Sleep(2 * time.Minute)
		f.appendAtIntervals("Placed", 1, 1, 3*time.Minute)
		require.Empty(t, f.messageKinds())
	})
}

// TestDiscardingSendsNoAllClear, also at a target that has worked before.
func TestDiscardingSendsNoAllClear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		f.appendAtIntervals("Placed", accepted, 3, time.Second)
		f.setAnswer(0, errors.New("no"))
		f.appendAtIntervals("Placed", 1, 25, 2*time.Second)
		_, err := admin.Discard(t.Context(), f.Store().Engine(), admin.Selector{Consumer: "crm", States: admin.Dead | admin.Retrying | admin.Rerunning}, "given up")
		require.NoError(t, err)
		time.Sleep(5 * time.Minute)
		require.NotContains(t, f.messageKinds(), rules.AllClear)
		f.appendAtIntervals("Placed", accepted, 1, 2*time.Minute)
		require.Contains(t, f.messageKinds(), rules.AllClear)
	})
}

// TestForgottenPause sends a reminder, and stays a note.
func TestForgottenPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{})
		time.Sleep(time.Second)
		f.pauseFor(time.Minute)
		f.stop()
		time.Sleep(24 * time.Hour) // in place of a day of checks
		f.editLog(`UPDATE outlog_health SET state = json_set(state, '$.timers."withheld|consumer crm".held', ?)`, 24*time.Hour-time.Minute)
		f.start()
		time.Sleep(5 * time.Minute)
		f.restart()
		time.Sleep(5 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Reminder}, f.messageKinds())
		require.Regexp(t, "Deliveries to crm are paused.\ncrm was paused; its oldest event has waited for .*`outlog resume crm", f.messageTexts()[0])
		require.Equal(t, health.OK, health.WorstLevel(f.Health(t.Context())))
	})
}

// TestLateCountsFromTheResume, and not from a restart.
func TestLateCountsFromTheResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newNodeFixture(t, health.Limit{MaxDelay: 5 * time.Minute})
		f.setAnswer(15*time.Second, nil)
		time.Sleep(time.Second)
		f.pauseFor(10 * time.Minute)
		_, err := admin.Resume(t.Context(), f.Store().Engine(), "crm", "")
		require.NoError(t, err)
		time.Sleep(2 * time.Minute)
		f.restart()
		time.Sleep(2 * time.Minute)
		require.Equal(t, health.HealthyHeadline, f.headline())
		time.Sleep(2 * time.Minute)
		require.Equal(t, "Deliveries to crm are late.", f.headline())
		time.Sleep(7 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, f.messageKinds())
	})
}
