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
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/health/rules"
	"outlog/outbox"
	"outlog/store"
)

// add appends an event of its own aggregate.
func (b *box) add(eventType string, data int) {
	require.NoError(b.t, b.Update(b.t.Context(), func(tx *store.Tx) error {
		_, err := b.Append(b.t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint("added-", b.aggregates.Add(1)), Type: eventType, Data: data})
		return err
	}))
}

// traffic appends an event at each interval.
func (b *box) traffic(eventType string, data, events int, every time.Duration) {
	for range events {
		b.add(eventType, data)
		time.Sleep(every)
	}
}

func (b *box) headline() string { return health.Headline(b.Health(b.t.Context())) }

func (b *box) pauseFor(d time.Duration) {
	_, err := admin.Pause(b.t.Context(), b.Store(), "crm", "")
	require.NoError(b.t, err)
	b.place(40, nil)
	time.Sleep(d)
}

// TestGrowthNamesTheCommonestError of failing and of dead events, with its response.
func TestGrowthNamesTheCommonestError(t *testing.T) {
	testkit.OnlyWhole(t)
	for state, wrap := range map[string]func(error) error{"failing": func(err error) error { return err }, "dead": consumer.Permanent} {
		synctest.Test(t, func(t *testing.T) {
			b := newBox(t, health.Limit{})
			b.errorOf.Store(1, wrap(errors.New("unknown customer\nno such row")))
			b.errorOf.Store(2, wrap(errors.New("invalid schema\nthe field total is missing")))
			b.add("Placed", 1)
			b.traffic("Placed", accepted, 40, 10*time.Second)
			for range 12 {
				b.add("Placed", 2)
				b.traffic("Placed", accepted, 1, time.Second)
			}
			b.add("Placed", 1)
			b.traffic("Placed", accepted, 40, 10*time.Second)
			require.Equal(t, []rules.MessageKind{rules.Alarm, rules.Worse}, b.kinds())
			require.Contains(t, b.sent[0], "unknown customer")
			require.Contains(t, b.sent[1], "invalid schema: the field total is missing")
			require.NotContains(t, b.sent[1], "unknown customer")
			reasons, _ := b.after(0)
			require.Regexp(t, "14 "+state+` events, most often with the error of order/added-\d+: invalid schema`, reasons)
		})
	}
}

// TestPartialRepairOutlastsARestart: growth counts from what the repair has left.
func TestPartialRepairOutlastsARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.answers(0, consumer.Permanent(errors.New("no")))
		die := func(events int) {
			b.traffic("Placed", 1, events, 0)
			time.Sleep(time.Second)
			b.add("Placed", accepted)
		}
		die(12)
		time.Sleep(time.Minute)
		b.stop()
		b.edit(`DELETE FROM outlog_parked WHERE position > 1`)
		b.start()
		time.Sleep(time.Minute)
		die(12)
		b.restart()
		time.Sleep(time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.Worse}, b.kinds())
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
			b := newBox(t, health.Limit{SilentAfter: limit})
			b.errorOf.Store(1, errors.New("it keeps failing"))
			b.errorOf.Store(2, consumer.Permanent(errors.New("it is dead")))
			var quiet time.Duration
			for range 30 {
				switch random.IntN(12) {
				case 0, 1:
					b.add("Placed", []int{accepted, 1, 2}[random.IntN(3)])
					quiet = 0
				case 2:
					b.place(1, map[string]string{outbox.NotBefore: time.Now().Add(100 * time.Hour).Format(time.RFC3339)})
					quiet = 0
				case 3:
					b.stop()
					time.Sleep(time.Duration(random.IntN(20)) * time.Minute)
					b.start()
				default:
					b.add("Renamed", accepted)
				}
				time.Sleep(70 * time.Second)
				quiet += 70 * time.Second
				reasons, _ := b.after(0)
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
		b := newBox(t, health.Limit{SilentAfter: 5 * time.Minute})
		b.traffic("Placed", accepted, 1, time.Minute)
		b.stop()
		time.Sleep(48 * time.Hour)
		b.start()
		time.Sleep(3 * time.Minute)
		b.traffic("Placed", accepted, 1, 4*time.Minute)
		require.Empty(t, b.kinds())
		b.traffic("Renamed", accepted, 3, time.Minute)
		b.restart()
		b.traffic("Placed", skipped, 3, time.Minute+time.Second)
		require.Equal(t, []rules.MessageKind{rules.Alarm}, b.kinds())
		require.Len(t, b.history("trouble"), 1)
		require.Equal(t, "No events are coming for crm.", b.headline())
		require.Equal(t, "silent", health.ConsumerVerdict(b.Health(t.Context()), "crm").State)
		b.traffic("Placed", accepted, 1, 2*time.Minute)
		b.pauseFor(7 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, b.kinds())
	})
}

// TestLongJobIsNoSilence, although it has no success for longer than silent_after.
func TestLongJobIsNoSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{SilentAfter: 3 * time.Minute})
		b.answers(2*time.Minute, nil)
		time.Sleep(2 * time.Minute)
		b.traffic("Placed", 1, 1, 3*time.Minute)
		require.Empty(t, b.kinds())
	})
}

// TestDiscardingSendsNoAllClear, also at a target that has worked before.
func TestDiscardingSendsNoAllClear(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		b.traffic("Placed", accepted, 3, time.Second)
		b.answers(0, errors.New("no"))
		b.traffic("Placed", 1, 25, 2*time.Second)
		_, err := admin.Discard(t.Context(), b.Store(), admin.Selector{Consumer: "crm", States: admin.Dead | admin.Retrying | admin.Rerunning}, "given up")
		require.NoError(t, err)
		time.Sleep(5 * time.Minute)
		require.NotContains(t, b.kinds(), rules.AllClear)
		b.traffic("Placed", accepted, 1, 2*time.Minute)
		require.Contains(t, b.kinds(), rules.AllClear)
	})
}

// TestForgottenPause sends a reminder, and stays a note.
func TestForgottenPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{})
		time.Sleep(time.Second)
		b.pauseFor(time.Minute)
		b.stop()
		time.Sleep(24 * time.Hour) // in place of a day of checks
		b.edit(`UPDATE outlog_health SET state = json_set(state, '$.timers."withheld|consumer crm".held', ?)`, 24*time.Hour-time.Minute)
		b.start()
		time.Sleep(5 * time.Minute)
		b.restart()
		time.Sleep(5 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Reminder}, b.kinds())
		require.Regexp(t, "Deliveries to crm are paused.\ncrm was paused by a person; its oldest event has waited for .*`outlog resume crm", b.sent[0])
		require.Equal(t, health.OK, health.WorstLevel(b.Health(t.Context())))
	})
}

// TestLateCountsFromTheResume, and not from a restart.
func TestLateCountsFromTheResume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBox(t, health.Limit{MaxDelay: 5 * time.Minute})
		b.answers(15*time.Second, nil)
		time.Sleep(time.Second)
		b.pauseFor(10 * time.Minute)
		_, _, err := admin.ResumeAndRetry(t.Context(), b.Store(), "crm", "")
		require.NoError(t, err)
		time.Sleep(2 * time.Minute)
		b.restart()
		time.Sleep(2 * time.Minute)
		require.Equal(t, health.HealthyHeadline, b.headline())
		time.Sleep(2 * time.Minute)
		require.Equal(t, "Deliveries to crm are late.", b.headline())
		time.Sleep(7 * time.Minute)
		require.Equal(t, []rules.MessageKind{rules.Alarm, rules.AllClear}, b.kinds())
	})
}
