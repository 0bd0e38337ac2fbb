package scheduled_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/schedule"
	"outlog/store"
)

// TestFailingRunsAreOneIncident, across restarts, until the first run after the repair.
func TestFailingRunsAreOneIncident(t *testing.T) {
	slowlyPermanent := func(j *job) consumer.Route {
		return pollDue.Do(func(ctx context.Context, e run) error {
			_ = sleep(ctx, 20*time.Second)
			return j.handle(ctx, e)
		})
	}
	do := func(j *job) consumer.Route { return pollDue.Do(j.handle) }
	apply := func(j *job) consumer.Route {
		return pollDue.Apply(func(ctx context.Context, _ *store.Tx, e run) error { return j.handle(ctx, e) })
	}
	cases := []struct {
		name       string
		route      func(*job) consumer.Route
		err        error
		alarmAfter time.Duration
	}{
		{"Do fails", do, errDevice, 5*time.Minute + 25*time.Second},
		{"Do dies", do, consumer.Permanent(errDevice), 25 * time.Second},
		{"Do dies slowly", slowlyPermanent, consumer.Permanent(errDevice), 45 * time.Second},
		{"Apply dies", apply, consumer.Permanent(errDevice), 25 * time.Second},
		{"Do has an outage", do, consumer.Outage(errDevice), time.Minute},
		{"Apply has an outage", apply, consumer.Outage(errDevice), time.Minute},
	}

	for _, c := range testkit.Sample(cases) {
		for cron, skipped := range map[string]time.Duration{eachMinute: 0, eachNight: day} {
			inVirtualTime(t, c.name+" "+cron, func(t *testing.T) {
				var clock skippingClock
				var messages list[manage.Message]
				job := failingJob(c.err)
				opts := polling(cron)
				opts.Now = clock.now
				n := outlogtest.New(t, outlogtest.With(opts), sendingTo(&messages), handling(withRoutes("jobs", c.route(job))))
				nextPeriods := func() {
					clock.skip(skipped)
					time.Sleep(7 * time.Minute)
				}

				if skipped == 0 {
					time.Sleep(time.Minute)
				}
				clock.skip(skipped)
				time.Sleep(c.alarmAfter)
				require.Equal(t, []string{"alarm"}, kindsOf(&messages))
				require.Contains(t, messages.all()[0].Text, errDevice.Error())

				for range testkit.Sized(1, 3) {
					nextPeriods()
					n.Reopen(t.Context())
				}
				require.Equal(t, []string{"alarm"}, kindsOf(&messages))
				require.LessOrEqual(t, len(failuresOf(t, n.Node)), 1, "failed runs do not pile up")

				job.repair()
				clock.skip(skipped)
				time.Sleep(90 * time.Second)
				require.NotEmpty(t, job.succeeded.all(), "it works again at its next time")
				time.Sleep(3 * time.Minute)
				require.Equal(t, []string{"alarm", "all-clear"}, kindsOf(&messages))
				require.Empty(t, n.Health(t.Context()))
			})
		}
	}
}

func TestRunWhoseEndingFailsHasFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var messages list[manage.Message]
		job := failingJob(errDevice)
		route := doRoute("jobs", func(ctx context.Context, e run) error {
			return consumer.Then(ctx, func(ctx context.Context, _ *store.Tx) error { return job.handle(ctx, e) })
		})
		outlogtest.New(t, outlogtest.With(polling(eachMinute)), sendingTo(&messages), handling(route))

		time.Sleep(8 * time.Minute)
		require.Equal(t, []string{"alarm"}, kindsOf(&messages))

		job.repair()
		time.Sleep(4 * time.Minute)
		require.Equal(t, []string{"alarm", "all-clear"}, kindsOf(&messages))
	})
}

func TestBriefFailuresRaiseNoAlarm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var messages list[manage.Message]
		var log testkit.Lines
		opts := polling(eachMinute)
		opts.Logger = log.Logger()
		outlogtest.New(t, outlogtest.With(opts), sendingTo(&messages), handling(doRoute("jobs", func(_ context.Context, e run) error {
			if e.Data.At.Minute()%4 != 0 {
				return errDevice
			}
			return nil
		})))

		time.Sleep(12*time.Minute + time.Second)

		require.Empty(t, messages.all())
		require.Equal(t, 3, log.With("a failed run was given up"), "the first of each three in a row")
	})
}

func TestNoAllClearBeforeASuccess(t *testing.T) {
	testkit.OnlyInCI(t)
	setUp := func(t *testing.T) (*outlogtest.Node, *skippingClock, *job, *list[manage.Message]) {
		clock, job, messages := new(skippingClock), failingJob(consumer.Permanent(errDevice)), new(list[manage.Message])
		opts := polling(eachNight)
		opts.Now = clock.now
		slowly := func(ctx context.Context, e run) error {
			_ = sleep(ctx, 3*time.Minute)
			return job.handle(ctx, e)
		}
		jobs := doRoute("jobs", slowly)
		jobs.HandlerTimeout = time.Hour
		n := outlogtest.New(t, outlogtest.With(opts), sendingTo(messages), handling(jobs))

		clock.skip(day)
		time.Sleep(4 * time.Minute)
		require.Equal(t, []string{"alarm"}, kindsOf(messages))
		return n, clock, job, messages
	}
	discardDeadRun := func(t *testing.T, n *outlogtest.Node) {
		require.NoError(t, manage.Discard(t.Context(), n.Node, "jobs", failuresOf(t, n.Node)[0].Event.EventID, "not today"))
	}

	inVirtualTime(t, "an operator discards the run", func(t *testing.T) {
		n, clock, job, messages := setUp(t)

		discardDeadRun(t, n)
		time.Sleep(3 * time.Minute)
		require.Contains(t, healthOf(t, n), "has not recovered")
		job.repair()
		clock.skip(day)
		time.Sleep(3 * time.Minute)
		require.Equal(t, []string{"alarm"}, kindsOf(messages))

		time.Sleep(2 * time.Minute)
		require.Equal(t, []string{"alarm", "all-clear"}, kindsOf(messages))
	})

	inVirtualTime(t, "another event dies after the discard", func(t *testing.T) {
		n, _, _, messages := setUp(t)
		discardDeadRun(t, n)
		time.Sleep(3 * time.Minute)

		n.MustAppend(pollDue.Event("another aggregate", schedule.Run{}))
		time.Sleep(4 * time.Minute)

		require.Equal(t, []string{"alarm", "alarm"}, kindsOf(messages))
	})

	inVirtualTime(t, "an operator retries the second dead run", func(t *testing.T) {
		n, clock, job, messages := setUp(t)
		clock.skip(day)
		time.Sleep(4 * time.Minute)
		require.Contains(t, healthOf(t, n), "no run of schedule poll has succeeded since")

		job.repair()
		require.NoError(t, manage.Retry(t.Context(), n.Node, "jobs", failuresOf(t, n.Node)[0].Event.EventID))
		time.Sleep(5 * time.Minute)

		require.Equal(t, []string{"alarm", "all-clear"}, kindsOf(messages))
	})

	inVirtualTime(t, "the schedule is removed", func(t *testing.T) {
		n, clock, job, messages := setUp(t)
		clock.skip(day)
		time.Sleep(4 * time.Minute)
		discardDeadRun(t, n)

		n.Deploy(t.Context(), outlogtest.With(node.Options{NoBroker: true, Now: clock.now}), sendingTo(messages),
			handling(doRoute("jobs", job.handle)))
		time.Sleep(2 * time.Minute)

		require.Equal(t, []string{"alarm", "all-clear"}, kindsOf(messages))
	})
}

func TestSlowJobOrPauseRaisesNoAlarm(t *testing.T) {
	cases := map[string]func(context.Context, run) error{
		"slow":   func(ctx context.Context, _ run) error { return sleep(ctx, 7*time.Minute) },
		"Later":  func(context.Context, run) error { return consumer.Later(nil, 7*time.Minute) },
		"paused": func(context.Context, run) error { return nil },
	}

	for name, handle := range testkit.SampleOf(cases) {
		inVirtualTime(t, name, func(t *testing.T) {
			var messages list[manage.Message]
			jobs := doRoute("jobs", handle)
			jobs.HandlerTimeout = time.Hour
			n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), sendingTo(&messages), handling(jobs))
			if name == "paused" {
				require.NoError(t, manage.Pause(t.Context(), n.Node, "jobs", ""))
			}

			time.Sleep(16 * time.Minute)

			require.Empty(t, messages.all())
		})
	}
}

func TestSlowRunAfterAFailureIsNoStall(t *testing.T) {
	repairs := map[string]func(*testing.T, *outlogtest.Node){
		"the next run": func(*testing.T, *outlogtest.Node) { time.Sleep(9 * time.Minute) },
		"a retry": func(t *testing.T, n *outlogtest.Node) {
			require.NoError(t, manage.Retry(t.Context(), n.Node, "jobs", failuresOf(t, n.Node)[0].Event.EventID))
		},
	}

	for name, runAgain := range repairs {
		inVirtualTime(t, name, func(t *testing.T) {
			var messages list[manage.Message]
			job := failingJob(consumer.Permanent(errDevice))
			jobs := doRoute("jobs", func(ctx context.Context, e run) error {
				if err := job.handle(ctx, e); err != nil {
					return err
				}
				return sleep(ctx, 3*time.Minute)
			})
			jobs.HandlerTimeout = time.Hour
			n := outlogtest.New(t, outlogtest.With(polling("@every 10m")), sendingTo(&messages), handling(jobs))
			time.Sleep(11 * time.Minute)

			job.repair()
			runAgain(t, n)
			time.Sleep(2 * time.Minute)
			require.Empty(t, n.NotReady(t.Context()))

			time.Sleep(3 * time.Minute)
			require.Equal(t, []string{"alarm", "all-clear"}, kindsOf(&messages))
		})
	}
}

func TestPauseThatWithholdsRunsCausesAReminder(t *testing.T) {
	testkit.OnlyWhole(t)
	synctest.Test(t, func(t *testing.T) {
		var messages list[manage.Message]
		n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), sendingTo(&messages), handling(doRoute("jobs", new(job).handle)))
		require.NoError(t, manage.Pause(t.Context(), n.Node, "jobs", ""))

		time.Sleep(day + 5*time.Minute)

		require.Len(t, messages.all(), 1)
		require.Contains(t, messages.all()[0].Text, "jobs was paused")
	})
}

func TestDeadEventThatStopsAScheduleIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		job := failingJob(consumer.Permanent(errDevice))
		n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), handling(doRoute("jobs", job.handle)))

		n.MustAppend(pollDue.Event("poll", schedule.Run{}))
		time.Sleep(8 * time.Minute)

		require.Contains(t, healthOf(t, n), "it cannot run: at consumer jobs, it waits for the dead event")
	})
}

func TestRunThatCrashesTheProcessIsNotReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		job := failingJob(consumer.Later(nil, day))
		n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), handling(doRoute("jobs", job.handle)))
		time.Sleep(time.Minute + time.Second)
		job.repair()

		// The run's row becomes what its last crash leaves, and is then treated as at the next start.
		require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
			if _, err := tx.ExecContext(t.Context(), `UPDATE outlog_parked SET state = 'running', deaths = 5, alone = 1`); err != nil {
				return err
			}
			queue, err := parked.LoadQueue(t.Context(), tx, "jobs")
			if err != nil {
				return err
			}
			return queue.RequeueAfterRestart(t.Context(), tx, true /* crashed */)
		}))
		time.Sleep(3 * time.Minute)
		require.Empty(t, job.succeeded.all())

		require.NoError(t, manage.Retry(t.Context(), n.Node, "jobs", failuresOf(t, n.Node)[0].Event.EventID))
		time.Sleep(10 * time.Second)
		require.Equal(t, []string{"00:01", "00:04"}, job.succeeded.all())
	})
}

func TestScheduleThatCannotRunIsReported(t *testing.T) {
	cases := []struct {
		name  string
		cause func(*testing.T, *outlogtest.Node, *skippingClock)
		want  string
	}{
		{
			name: "stopped consumer",
			cause: func(t *testing.T, n *outlogtest.Node, _ *skippingClock) {
				require.NoError(t, n.StopConsumer(t.Context(), "jobs"))
			},
			want: "consumer jobs is stopped",
		},
		{
			name: "removed consumer",
			cause: func(t *testing.T, n *outlogtest.Node, _ *skippingClock) {
				require.NoError(t, n.RemoveConsumer(t.Context(), "jobs"))
			},
			want: "no consumer has a route for PollDue",
		},
		{
			name:  "clock in 1970",
			cause: func(_ *testing.T, _ *outlogtest.Node, clock *skippingClock) { clock.skip(time.Until(time.Unix(60, 0))) },
			want:  "the clock is not set",
		},
		{
			name:  "clock set back",
			cause: func(_ *testing.T, _ *outlogtest.Node, clock *skippingClock) { clock.skip(-10 * time.Minute) },
			want:  "the clock was set back",
		},
	}

	for _, c := range cases {
		inVirtualTime(t, c.name, func(t *testing.T) {
			var clock skippingClock
			var messages list[manage.Message]
			opts := polling(eachMinute)
			opts.Now = clock.now
			jobs := withRoutes("jobs", pollDue.Do(new(job).handle))
			n := outlogtest.New(t, outlogtest.With(opts), sendingTo(&messages), handling(jobs))
			for range 12 {
				clock.skip(time.Minute)
				n.Drain(t.Context())
			}

			c.cause(t, n, &clock)
			time.Sleep(8 * time.Minute)

			require.Equal(t, []string{"alarm"}, kindsOf(&messages))
			require.Contains(t, messages.all()[0].Text, "schedule poll: ")
			require.Contains(t, messages.all()[0].Text, c.want)
		})
	}
}

func TestUnroutedScheduleIsReportedBeforeItsFirstRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		misspelt := event.Define[schedule.Run]("jobs", "PollDue")
		n := outlogtest.New(t, outlogtest.With(polling(eachNight)), handling(withRoutes("jobs", misspelt.Do(new(job).handle))))
		time.Sleep(2 * time.Minute)
		require.Contains(t, healthOf(t, n), "no consumer has a route for PollDue")

		require.NoError(t, n.Handle(doRoute("poller", new(job).handle)))
		time.Sleep(2 * time.Minute)
		require.Empty(t, n.Health(t.Context()))
	})
}

func TestConsumerOfAllTypesIsNotTheJob(t *testing.T) {
	const warning = "no consumer has a route for PollDue, and audit gets it only because it takes all types"
	cases := []struct {
		name        string
		types       []string
		service     string
		wantWarning bool
		wantNote    bool
	}{
		{name: "no types", wantWarning: true},
		{name: "a star", types: []string{"*", "Other"}, wantWarning: true},
		{name: "a star and the type", types: []string{"*", "PollDue"}},
		{name: "a pattern", types: []string{"*Due"}},
		{name: "other services can read the runs", service: "shop", wantNote: true},
	}

	for _, c := range cases {
		inVirtualTime(t, c.name, func(t *testing.T) {
			opts := polling(eachMinute)
			opts.NoBroker, opts.NATS.Name = c.service == "", c.service
			var messages list[manage.Message]
			var runs list[string]
			audit := consumer.DoAny(c.types, func(_ context.Context, e consumer.Event[[]byte]) error {
				runs.add(e.ID)
				return nil
			})
			n := outlogtest.New(t, outlogtest.With(opts), handling(withRoutes("audit", audit)), sendingTo(&messages))

			time.Sleep(150 * time.Second)

			require.Len(t, runs.all(), 2, "it still gets the runs")
			require.Equal(t, c.wantWarning || c.wantNote, strings.Contains(healthOf(t, n), warning), healthOf(t, n))
			require.Equal(t, c.wantWarning, len(messages.all()) > 0, "a notification")
		})
	}
}

// dieAndDiscard lets the run of the first night die at each consumer, and discards it there.
func dieAndDiscard(t *testing.T, routes map[string]consumer.Route) (*outlogtest.Node, *list[manage.Message]) {
	var clock skippingClock
	opts := polling(eachNight)
	opts.Now = clock.now
	messages := new(list[manage.Message])
	options := []outlogtest.Option{outlogtest.With(opts), sendingTo(messages)}
	for name, route := range routes {
		options = append(options, handling(withRoutes(name, route)))
	}
	n := outlogtest.New(t, options...)

	clock.skip(3 * time.Hour)
	time.Sleep(2 * time.Minute)
	failures := failuresOf(t, n.Node)
	require.Len(t, failures, len(routes))
	for name := range routes {
		require.NoError(t, manage.Discard(t.Context(), n.Node, name, failures[0].Event.EventID, "by hand"))
	}
	return n, messages
}

func TestAlarmOfADiscardedRunEnds(t *testing.T) {
	testkit.OnlyInCI(t)
	const settleTime = 7 * time.Minute
	byHand := pollDue.Event("poll", schedule.Run{})

	for kind, routeOf := range routesOfEachKind {
		inVirtualTime(t, kind, func(t *testing.T) {
			j := failingJob(consumer.Permanent(errDevice))
			n, messages := dieAndDiscard(t, map[string]consumer.Route{"jobs": routeOf(j)})
			time.Sleep(settleTime)
			require.Equal(t, kind == "DoAny", slices.Contains(kindsOf(messages), "all-clear"), "a discard is final only at DoAny")

			j.repair()
			n.MustAppend(byHand)
			time.Sleep(settleTime)

			require.Equal(t, []string{"alarm", "all-clear"}, kindsOf(messages))
		})
	}

	inVirtualTime(t, "a success at one consumer does not count for another", func(t *testing.T) {
		mail, text := failingJob(consumer.Permanent(errDevice)), failingJob(consumer.Permanent(errDevice))
		n, _ := dieAndDiscard(t, map[string]consumer.Route{"mail": pollDue.Do(mail.handle), "text": pollDue.Do(text.handle)})
		require.NoError(t, manage.Pause(t.Context(), n.Node, "text", ""))

		mail.repair()
		n.MustAppend(byHand)
		n.Drain(t.Context())

		failures, err := delivery.ScheduleFailures(t.Context(), n.Store().Reader())
		require.NoError(t, err)
		require.Len(t, failures, 1)
		require.Equal(t, "text", failures[0].Consumer)
	})
}
