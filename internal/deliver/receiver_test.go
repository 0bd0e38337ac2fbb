package deliver

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/dispatch"
	"outlog/internal/health"
)

// reasonOf returns the node's health reason of a kind, or the zero value.
func (f *setFixture) reasonOf(kind *health.Kind) health.Reason {
	reasons := healthtest.Reasons(f.t, f.node)
	if i := slices.IndexFunc(reasons, kind.Is); i >= 0 {
		return reasons[i]
	}
	return health.Reason{}
}

func TestBusySlotsAreNotedOnlyWhileTheBacklogGrows(t *testing.T) {
	for _, c := range []struct {
		name               string
		backlog, perSecond int
		wantNote           bool
	}{
		{name: "more events than the slots can take", perSecond: 4, wantNote: true},
		{name: "a backlog that shrinks", backlog: 200, perSecond: 1},
		{name: "enough slots", perSecond: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				receiver := newScriptedTarget()
				f := start(t, Spec{Name: "crm", To: receiver, Schedule: dispatch.Schedule{Concurrency: 2}})
				go func() { // Each request takes a little less than a second.
					for {
						select {
						case a := <-receiver.Attempts:
							time.AfterFunc(900*time.Millisecond, func() { a.result <- accepted })
						case <-t.Context().Done():
							return
						}
					}
				}()

				for i := range c.backlog {
					f.emit(fmt.Sprint("old", i), i)
				}
				for i := range 30 * c.perSecond {
					f.emit(fmt.Sprint(i), i)
					time.Sleep(time.Second / time.Duration(c.perSecond))
				}

				note := f.reasonOf(health.ConcurrencyTooLow)
				if !c.wantNote {
					require.Zero(t, note)
					return
				}
				require.Contains(t, note.Advice, "raise its `concurrency`")
				require.Equal(t, health.OK, note.Level())
			})
		})
	}
}

func TestRequestsThatAllTimeOut(t *testing.T) {
	const timeout, aggregates = time.Minute, 10
	scenario := func(name string, spec Spec, test func(*testing.T, *setFixture, Spec)) {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				spec.Name, spec.To, spec.Timeout = "pdf", newScriptedTarget(), timeout
				f := start(t, spec)
				for i := range aggregates {
					f.emit(fmt.Sprint(i, ":1"), i)
				}
				time.Sleep(timeout + timeout*5/6)
				test(t, f, spec)
			})
		})
	}

	scenario("lower the concurrency", Spec{}, func(t *testing.T, f *setFixture, _ Spec) {
		note := f.reasonOf(health.ConcurrencyLowered)
		require.Contains(t, note.Detail, "pdf has lowered its concurrency to 1")
		require.Equal(t, health.OK, note.Level())
	})

	scenario("raise an alarm that names the settings", Spec{}, func(t *testing.T, f *setFixture, _ Spec) {
		require.Contains(t, f.reasonOf(health.ReceiverFails).Advice, "`concurrency` or raise its `timeout`")
	})

	scenario("are forgotten with a new timeout", Spec{}, func(t *testing.T, f *setFixture, spec Spec) {
		spec.Timeout *= 2
		f.apply(spec)
		time.Sleep(5 * time.Second)

		require.Zero(t, f.reasonOf(health.ConcurrencyLowered))
	})

	scenario("leave the concurrency of tenants alone", Spec{MultiTenant: true}, func(t *testing.T, f *setFixture, _ Spec) {
		require.Zero(t, f.reasonOf(health.ConcurrencyLowered))
	})
}

func TestMQTTReportsNoSubscriber(t *testing.T) {
	t.Parallel()
	broker := newMosquitto(t, "")
	send := func(t *testing.T, retain bool) SendResult {
		target := broker.target("shop/orders")
		target.Retain = retain
		result := open(t, Spec{To: target}).sendUnlogged(t.Context(), event)
		require.NoError(t, result.Err())
		return result
	}

	t.Run("for a plain message", func(t *testing.T) {
		result := send(t, false)
		require.True(t, result.NoSubscriber)
		require.Equal(t, "no matching subscribers", result.Response)
	})

	t.Run("not for a retained message", func(t *testing.T) {
		require.False(t, send(t, true).NoSubscriber)
	})

	t.Run("not with a subscriber", func(t *testing.T) {
		broker.subscribe()
		require.False(t, send(t, false).NoSubscriber)
	})
}

func TestMQTTWaitsForSubscribersAfterARestart(t *testing.T) {
	t.Parallel()
	broker := newMosquitto(t, "")
	sender := open(t, Spec{To: broker.target("shop/orders")})
	require.NoError(t, sender.sendUnlogged(t.Context(), event).Err())
	broker.kill()
	require.Error(t, sender.sendUnlogged(t.Context(), event).Err())

	broker.start()

	require.Equal(t, dispatch.Later, sender.sendUnlogged(t.Context(), event).Verdict)
	broker.subscribe()
	require.NoError(t, sender.sendUnlogged(t.Context(), event).Err())
}

func TestEventsWithoutASubscriberAreANote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const events = 3
		broker := newScriptedTarget()
		f := start(t, Spec{Name: "cloud", To: broker})
		resend := "outlog resend --target cloud --since " + time.Now().UTC().Format(time.RFC3339)

		for i := range events {
			f.emit("1", i)
			testkit.Receive(t, broker.Attempts).result <- dispatch.Result{Verdict: dispatch.Delivered, NoSubscriber: true}
			time.Sleep(10 * time.Second)
		}
		f.awaitDelivered()

		note := f.reasonOf(health.SubscriberMissing)
		require.Contains(t, note.Detail, "3 events with no matching subscribers")
		require.Contains(t, note.Advice, resend)
		require.Equal(t, health.OK, health.WorstLevel(healthtest.Reasons(t, f.node)))
		require.Equal(t, 1, f.logged.With(resend), "the warning is rate-limited")
	})
}

func TestMQTTBrokerThatNeedsAClientID(t *testing.T) {
	t.Parallel()
	broker := newMosquitto(t, "allow_zero_length_clientid false\n")

	result := open(t, Spec{To: broker.target("shop/orders")}).sendUnlogged(t.Context(), event)

	require.ErrorContains(t, result.Err(), "set client_id")
}
