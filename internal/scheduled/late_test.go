package scheduled_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

const expiryWarning = "a run has expired"

// expiring returns the options of a node whose runs are due every ten minutes, and expire after two.
func expiring() outlogtest.Option {
	opts := polling("*/10 * * * *")
	opts.Schedules[0].Expires = 2 * time.Minute
	return outlogtest.With(opts)
}

func resettable(opts consumer.Options) consumer.Options {
	opts.Clear = func(context.Context, *store.Tx, int64) error { return nil }
	return opts
}

func TestRunExpires(t *testing.T) {
	inVirtualTime(t, "after calls that used no attempt, and health warns until a success", func(t *testing.T) {
		poll := failingJob(consumer.Later(errDevice, 45*time.Second))
		n := outlogtest.New(t, expiring(), handling(doRoute("jobs", poll.handle)))

		time.Sleep(13 * time.Minute)
		poll.repair()
		time.Sleep(3 * time.Minute)
		require.Empty(t, poll.succeeded.all())
		require.Contains(t, healthOf(t, n), expiryWarning)

		time.Sleep(5 * time.Minute)
		require.Equal(t, []string{"00:20"}, poll.succeeded.all())
		require.NotContains(t, healthOf(t, n), expiryWarning)
	})

	inVirtualTime(t, "during a pause, without a warning, and a reset then runs it", func(t *testing.T) {
		poll := new(job)
		n := outlogtest.New(t, expiring(), handling(resettable(doRoute("jobs", poll.handle))))

		require.NoError(t, manage.Pause(t.Context(), n.Node, "jobs", ""))
		time.Sleep(13 * time.Minute)
		require.NoError(t, manage.Resume(t.Context(), n.Node, "jobs"))
		time.Sleep(time.Minute)
		require.Empty(t, poll.succeeded.all())
		require.NotContains(t, healthOf(t, n), expiryWarning)

		require.NoError(t, manage.Reset(t.Context(), n.Node, "jobs", consumer.ResetRequest{To: "beginning"}))
		time.Sleep(time.Minute)
		require.Equal(t, []string{"00:10"}, poll.succeeded.all())
	})

	inVirtualTime(t, "not once it has made an attempt", func(t *testing.T) {
		poll := failingJob(consumer.RetryAfter(4*time.Minute, errDevice))
		outlogtest.New(t, expiring(), handling(doRoute("jobs", poll.handle)))

		time.Sleep(11 * time.Minute)
		poll.repair()
		time.Sleep(4 * time.Minute)

		require.Equal(t, []string{"00:10"}, poll.succeeded.all())
	})

	inVirtualTime(t, "not at an Apply route", func(t *testing.T) {
		poll := new(job)
		apply := pollDue.Apply(func(ctx context.Context, _ *store.Tx, e run) error { return poll.handle(ctx, e) })
		n := outlogtest.New(t, expiring(), handling(withRoutes("jobs", apply)))

		require.NoError(t, manage.Pause(t.Context(), n.Node, "jobs", ""))
		time.Sleep(13 * time.Minute)
		require.NoError(t, manage.Resume(t.Context(), n.Node, "jobs"))
		time.Sleep(time.Minute)

		require.Equal(t, []string{"00:10"}, poll.succeeded.all())
	})
}

func TestExpiresBelowASecondIsRefused(t *testing.T) {
	opts := polling(eachMinute)
	opts.Dir = t.TempDir()
	opts.Schedules[0].Expires = 30 // The unit is missing.

	_, err := node.Open(t.Context(), opts)

	require.ErrorContains(t, err, "Schedules[0].Expires")
}
