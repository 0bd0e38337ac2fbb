package scheduled_test

import (
	"context"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/scheduled"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

func runNow(t *testing.T, n *node.Node) {
	t.Helper()
	require.NoError(t, manage.RunNow(t.Context(), n, "poll"))
}

func execute(t *testing.T, n *node.Node, statements string) {
	t.Helper()
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(t.Context(), statements)
		return err
	}))
}

func TestRunNowFollowsTheRulesOfRuns(t *testing.T) {
	inVirtualTime(t, "it replaces a dead run, even within its second, and keeps the next time", func(t *testing.T) {
		var clock skippingClock
		opts := polling(eachNight)
		opts.Now = clock.now
		j := failingJob(consumer.Permanent(errDevice))
		n := outlogtest.New(t, outlogtest.With(opts), handling(doRoute("jobs", j.handle)))
		for range 3 {
			runNow(t, n.Node)
			n.Drain(t.Context())
			require.Len(t, failuresOf(t, n.Node), 1)
		}

		j.repair()
		runNow(t, n.Node)
		n.Drain(t.Context())
		clock.skip(3 * time.Hour)
		n.Drain(t.Context())

		require.Equal(t, []string{"00:00", "02:30"}, j.succeeded.all())
		require.Empty(t, failuresOf(t, n.Node))
	})

	inVirtualTime(t, "requests during a pause are one run, which survives a restart", func(t *testing.T) {
		var j job
		n := outlogtest.New(t, outlogtest.With(polling(eachNight)), handling(doRoute("jobs", j.handle)))
		require.NoError(t, manage.Pause(t.Context(), n.Node, "jobs", ""))
		for range 3 {
			time.Sleep(time.Minute)
			runNow(t, n.Node)
		}

		n.Reopen(t.Context())
		require.NoError(t, manage.Resume(t.Context(), n.Node, "jobs"))
		time.Sleep(time.Minute)

		require.Equal(t, []string{"00:03"}, j.succeeded.all())
	})

	inVirtualTime(t, "a waiting request and a later time of the schedule are one run", func(t *testing.T) {
		var j job
		n := outlogtest.New(t, outlogtest.With(polling("2 0 * * *")), handling(doRoute("jobs", j.handle)))
		require.NoError(t, manage.Pause(t.Context(), n.Node, "jobs", ""))
		runNow(t, n.Node)

		time.Sleep(3 * time.Minute)
		require.NoError(t, manage.Resume(t.Context(), n.Node, "jobs"))
		time.Sleep(time.Minute)

		require.Equal(t, []string{"00:02"}, j.succeeded.all())
	})

	inVirtualTime(t, "a job that requests itself runs again after its end", func(t *testing.T) {
		var n *outlogtest.Node
		var steps list[string]
		again := func(ctx context.Context, _ run) error {
			steps.add("begin")
			defer steps.add("end")
			if len(steps.all()) > 1 {
				return nil
			}
			if err := manage.RunNow(ctx, n.Node, "poll"); err != nil {
				return err
			}
			return sleep(ctx, 10*time.Second)
		}
		n = outlogtest.New(t, outlogtest.With(polling(eachNight)), handling(doRoute("jobs", again)))

		runNow(t, n.Node)
		time.Sleep(time.Minute)

		require.Equal(t, []string{"begin", "end", "begin", "end"}, steps.all())
	})

	inVirtualTime(t, "its time is that of the request, also for two in one second", func(t *testing.T) {
		var times list[int64]
		record := func(_ context.Context, e run) error {
			times.add(e.Data.At.UnixMicro())
			return nil
		}
		n := outlogtest.New(t, outlogtest.With(polling(eachNight)), handling(doRoute("jobs", record)))

		var requested []int64
		for range 2 {
			time.Sleep(300*time.Millisecond + 7*time.Microsecond)
			requested = append(requested, time.Now().UnixMicro())
			runNow(t, n.Node)
			n.Drain(t.Context())
		}

		require.Equal(t, requested, times.all())
	})

	inVirtualTime(t, "it is refused for another name, and inside Update", func(t *testing.T) {
		n := outlogtest.New(t, outlogtest.With(polling(eachNight)))

		require.ErrorIs(t, manage.RunNow(t.Context(), n.Node, "other"), node.ErrInvalidOption)
		err := n.Update(t.Context(), func(*store.Tx) error { return manage.RunNow(t.Context(), n.Node, "poll") })
		require.ErrorIs(t, err, store.ErrNested)
	})
}

func TestRunsByHandTakeNoTimeFromTheSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
		var times list[time.Time]
		record := func(_ context.Context, e run) error {
			times.add(e.Data.At)
			return nil
		}
		n := outlogtest.New(t, outlogtest.With(polling("@every 1s")), handling(doRoute("jobs", record)))
		n.Drain(t.Context())

		for range 10 {
			time.Sleep(time.Second)
			n.Drain(t.Context())
			for range 1 + random.IntN(4) {
				before := len(times.all())
				runNow(t, n.Node)
				n.Drain(t.Context())

				all := times.all()
				require.Greater(t, len(all), before, "each request gets a run")
				require.LessOrEqual(t, all[len(all)-1].Unix(), time.Now().Unix(), "it does not take a later time")
			}
		}

		all := times.all()
		require.True(t, slices.IsSortedFunc(all, time.Time.Compare))
		require.Len(t, slices.CompactFunc(slices.Clone(all), time.Time.Equal), len(all), "no time runs twice")
		require.Empty(t, n.Health(t.Context()))
	})
}

func TestRequestOfACommand(t *testing.T) {
	inVirtualTime(t, "a running program notices it within five seconds", func(t *testing.T) {
		var j job
		n := outlogtest.New(t, outlogtest.With(polling(eachNight)), handling(doRoute("jobs", j.handle)))
		n.Drain(t.Context())

		err := scheduled.RequestRun(t.Context(), n.Store().Engine(), "poll", "")
		require.NoError(t, err)
		time.Sleep(6 * time.Second)

		require.Len(t, j.ids.all(), 1)
	})

	inVirtualTime(t, "it waits, and a restore repeats it with its id", func(t *testing.T) {
		var j job
		opts := polling(eachNight)
		opts.Dir = t.TempDir()
		require.NoError(t, start(t, opts, doRoute("jobs", j.handle)).Close())
		stopped, err := node.Open(t.Context(), opts)
		require.NoError(t, err)

		err = scheduled.RequestRun(t.Context(), stopped.Store().Engine(), "poll", "")
		require.NoError(t, err)
		restored := t.TempDir()
		require.NoError(t, stopped.Store().Backup(t.Context(), filepath.Join(restored, "outlog.db")))
		require.NoError(t, stopped.Close())

		for _, opts.Dir = range []string{opts.Dir, restored} {
			time.Sleep(time.Minute)
			n := start(t, opts, doRoute("jobs", j.handle))
			require.NoError(t, n.Drain(t.Context()))
			require.NoError(t, n.Close())
		}
		ids := j.ids.all()
		require.Len(t, ids, 2)
		require.Equal(t, ids[0], ids[1])
	})
}
