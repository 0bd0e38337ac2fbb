package scheduled_test

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/admin"
	"outlog/internal/health"
	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/schedule"
	"outlog/store"
)

// routesOfEachKind returns a route of each kind that calls a job.
var routesOfEachKind = map[string]func(*job) consumer.Route{
	"Do":             func(j *job) consumer.Route { return pollDue.Do(j.handle) },
	"Do by its name": func(j *job) consumer.Route { return consumer.Do("PollDue", j.handle) },
	"Apply": func(j *job) consumer.Route {
		return pollDue.Apply(func(ctx context.Context, _ *store.Tx, e run) error { return j.handle(ctx, e) })
	},
	"DoAny": func(j *job) consumer.Route {
		return consumer.DoAny([]string{"PollDue"}, func(ctx context.Context, e consumer.Event[[]byte]) error {
			decoded := run{ID: e.ID}
			if err := json.Unmarshal(e.Data, &decoded.Data); err != nil {
				return err
			}
			return j.handle(ctx, decoded)
		})
	},
}

func TestPausedConsumerStopsNoOther(t *testing.T) {
	all, latest := []string{"00:01", "00:02", "00:03"}, []string{"00:03"}
	for kind, want := range map[string][]string{"Do": latest, "Do by its name": latest, "Apply": all, "DoAny": all} {
		inVirtualTime(t, kind, func(t *testing.T) {
			var paused, other job
			n := outlogtest.New(t, outlogtest.With(polling(eachMinute)),
				handling(withRoutes("paused", routesOfEachKind[kind](&paused))),
				handling(withRoutes("other", routesOfEachKind["DoAny"](&other))))

			require.NoError(t, manage.Pause(t.Context(), n.Node, "paused", ""))
			time.Sleep(3*time.Minute + time.Second)
			require.NoError(t, manage.Resume(t.Context(), n.Node, "paused"))
			n.Drain(t.Context())

			require.Equal(t, all, other.succeeded.all())
			require.Equal(t, want, paused.succeeded.all())
		})
	}
}

func TestOneRunFollowsAPauseOfTheOnlyConsumer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var job job
		n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), handling(withRoutes("books", routesOfEachKind["Apply"](&job))))

		require.NoError(t, manage.Pause(t.Context(), n.Node, "books", ""))
		time.Sleep(5*time.Minute + time.Second)
		require.NoError(t, manage.Resume(t.Context(), n.Node, "books"))
		time.Sleep(5 * time.Second)

		require.Equal(t, []string{"00:05"}, job.succeeded.all())
	})
}

func TestWhichFailuresARunReplaces(t *testing.T) {
	replaced, awaited := []string{"00:04"}, []string{"00:01", "00:04"}
	cases := []struct {
		name, kind string
		err        error
		want       []string
	}{
		{"Do dies", "Do", consumer.Permanent(errDevice), replaced},
		{"Do by its name dies", "Do by its name", consumer.Permanent(errDevice), replaced},
		{"Apply dies", "Apply", consumer.Permanent(errDevice), replaced},
		{"Do fails", "Do", errDevice, replaced},
		{"Later", "Do", consumer.Later(nil, 200*time.Second), awaited},
		{"RetryAfter", "Do", consumer.RetryAfter(190*time.Second, errDevice), awaited},
		{"DoAny dies", "DoAny", consumer.Permanent(errDevice), nil},
	}

	for _, c := range cases {
		inVirtualTime(t, c.name, func(t *testing.T) {
			broken := failingJob(c.err)
			n := outlogtest.New(t, outlogtest.With(polling(eachMinute)),
				handling(withRoutes("broken", routesOfEachKind[c.kind](broken))),
				handling(doRoute("other", new(job).handle)))

			time.Sleep(4*time.Minute - time.Millisecond)
			broken.repair()
			time.Sleep(55 * time.Second)

			require.Equal(t, c.want, broken.succeeded.all())
			require.Equal(t, 4, count(t, n.Node, `SELECT count(*) FROM outbox`))
		})
	}
}

func TestRunsNeverOverlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var running, calls atomic.Int64
		slow := doRoute("slow", func(ctx context.Context, _ run) error {
			calls.Add(1)
			if running.Add(1) > 1 {
				t.Error("two runs at once")
			}
			defer running.Add(-1)
			return sleep(ctx, 25*time.Second)
		})
		outlogtest.New(t, outlogtest.With(polling("@every 10s")), handling(slow), handling(doRoute("fast", new(job).handle)))

		time.Sleep(2 * time.Minute)

		require.EqualValues(t, 5, calls.Load())
	})
}

func TestOtherEventsOfTheAggregateAreNeverGivenUp(t *testing.T) {
	followUp := event.Define[int]("job", "Uploaded")
	cases := map[string]outbox.Event{
		"a follow-up":   followUp.Event("poll", 1),
		"a run by hand": pollDue.Event("poll", schedule.Run{Schedule: "poll", At: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)}),
	}

	for name, other := range cases {
		inVirtualTime(t, name, func(t *testing.T) {
			job := failingJob(consumer.Permanent(errDevice))
			jobs := withRoutes("jobs", pollDue.Do(job.handle),
				followUp.Do(func(ctx context.Context, _ consumer.Event[int]) error { return job.handle(ctx, run{}) }))
			n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), handling(jobs), handling(doRoute("other", func(context.Context, run) error { return nil })))
			id := n.MustAppend(other, other)[0].ID

			time.Sleep(3*time.Minute + time.Second)
			require.Equal(t, id, failuresOf(t, n.Node)[0].Event.EventID)
			job.repair()
			require.NoError(t, manage.Retry(t.Context(), n.Node, "jobs", id))
			n.Drain(t.Context())

			require.Equal(t, []string{"00:00", "00:00", "00:03"}, job.succeeded.all(), "the untried one is not stale either")
		})
	}
}

func TestOperatorSeesAndResendsAReplacedRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		job := failingJob(consumer.Permanent(errDevice))
		n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), handling(doRoute("jobs", job.handle)))
		time.Sleep(90 * time.Second)
		first := failuresOf(t, n.Node)[0].Event.EventID
		job.repair()
		time.Sleep(time.Minute)

		const reason = `SELECT count(*) FROM outlog_attempts WHERE event_id = ? AND outcome = 'discarded' AND error LIKE '%has replaced it'`
		require.Equal(t, 1, count(t, n.Node, reason, first))
		history, err := health.ReadHistory(ctx, n.Store().Engine(), 0, 100)
		require.NoError(t, err)
		require.NotContains(t, fmt.Sprint(history), "discarded", "no operator has acted")

		isResent, err := admin.Resend(ctx, n.Store().Engine(), "jobs", first, "")
		require.NoError(t, err)
		require.True(t, isResent)
		n.Drain(ctx)
		require.Equal(t, []string{"00:02", "00:01"}, job.succeeded.all())
	})
}

func TestReplacedRunsLeaveNothingBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock skippingClock
		opts := polling("@hourly")
		opts.Now, opts.Retention, opts.HistoryAge = clock.now, time.Minute, time.Hour
		n := outlogtest.New(t, outlogtest.With(opts), handling(doRoute("jobs", failingJob(consumer.Permanent(errDevice)).handle)))

		for range 20 {
			clock.skip(time.Hour)
			n.Drain(t.Context())
		}
		clock.skip(30 * time.Minute)
		n.Reopen(t.Context()) // Retention would distrust a clock that has jumped.
		time.Sleep(5 * time.Minute)

		require.Equal(t, 1, count(t, n.Node, `SELECT count(*) FROM outbox`))
		require.LessOrEqual(t, count(t, n.Node, `SELECT count(*) FROM outlog_attempts WHERE outcome = 'discarded'`), 1)
	})
}

func TestConsumerThatIsAddedAfterTheStartGetsTheLatestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var clock skippingClock
		job := failingJob(consumer.Permanent(errDevice))
		opts := polling("@hourly")
		opts.Now = clock.now
		n := outlogtest.New(t, outlogtest.With(opts), handling(doRoute("jobs", job.handle)))
		clock.skip(time.Hour)
		n.Drain(t.Context())

		job.repair()
		n.Deploy(t.Context(), outlogtest.With(opts), outlogtest.Setup(func(*node.Node) error {
			clock.skip(time.Hour)
			return nil
		}))
		require.NoError(t, n.Handle(doRoute("jobs", job.handle)))
		n.Drain(t.Context())

		require.Equal(t, []string{"02:00"}, job.succeeded.all())
	})
}

func TestTwoSchedulesOfOneTypeAreIndependent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var working job
		opts := polling(eachMinute)
		opts.Schedules = append(opts.Schedules, schedule.Options{Name: "broken", Event: pollDue, Cron: eachMinute, Location: time.UTC})
		outlogtest.New(t, outlogtest.With(opts), handling(doRoute("jobs", func(ctx context.Context, e run) error {
			if e.Data.Schedule == "broken" {
				return errDevice
			}
			return working.handle(ctx, e)
		})))

		time.Sleep(5*time.Minute + 30*time.Second)

		require.Len(t, working.succeeded.all(), 5)
	})
}
