package manage_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/schedule"
	"outlog/store"
)

func TestResumeEndsOnlyOutlogsOwnBackoff(t *testing.T) {
	declined := errors.New("declined")
	for _, test := range []struct {
		name      string
		result    error
		keepsWait bool
	}{
		{name: "a plain error", result: declined},
		{name: "RetryAfter", result: consumer.RetryAfter(time.Hour, declined), keepsWait: true},
		{name: "Later", result: consumer.Later(declined, time.Hour), keepsWait: true},
		{name: "Throttled", result: consumer.Throttled(declined, time.Hour), keepsWait: true},
	} {
		for _, kind := range []string{"Do", "Apply"} {
			t.Run(test.name+" from "+kind, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ctx := t.Context()
					var calls atomic.Int64
					charge := func(context.Context, consumer.Event[int]) error {
						if calls.Add(1) == 1 {
							return test.result
						}
						return nil
					}
					route := placed.Do(charge)
					if kind == "Apply" {
						route = placed.Apply(func(ctx context.Context, _ *store.Tx, e consumer.Event[int]) error { return charge(ctx, e) })
					}
					n := openNode(t, node.Options{}, consumer.Options{Name: "cards", BackoffMin: time.Hour, BackoffMax: time.Hour}, route)
					id := appendOne(t, n, placed.Event("1", 1))
					synctest.Sleep(5 * time.Second)

					require.NoError(t, manage.Pause(ctx, n, "cards", "maintenance"))
					require.NoError(t, manage.Resume(ctx, n, "cards"))
					synctest.Sleep(time.Minute)

					if test.keepsWait {
						require.EqualValues(t, 1, calls.Load())
						require.NoError(t, manage.Retry(ctx, n, "cards", id))
						synctest.Sleep(time.Minute)
					}
					require.EqualValues(t, 2, calls.Load())
				})
			})
		}
	}
}

func TestResumeSendsNoExpiredRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		greet := event.Define[schedule.Run]("job", "Greet")
		var calls atomic.Int64
		route := greet.Do(func(context.Context, consumer.Event[schedule.Run]) error {
			calls.Add(1)
			return consumer.Outage(errors.New("down"))
		})
		yearly := schedule.Options{Name: "greet", Event: greet, Cron: "0 0 1 6 *", Location: time.UTC, Expires: 20 * time.Second}
		n := openNode(t, node.Options{Schedules: []schedule.Options{yearly}}, consumer.Options{Name: "jobs"}, route)
		require.NoError(t, manage.RunNow(manage.WithUser(ctx, "ann"), n, "greet"))
		synctest.Sleep(5 * time.Second)
		require.NoError(t, manage.Pause(ctx, n, "jobs", ""))
		synctest.Sleep(10 * time.Minute)
		require.NotZero(t, calls.Swap(0))

		require.NoError(t, manage.Resume(ctx, n, "jobs"))
		synctest.Sleep(time.Minute)

		require.Zero(t, calls.Load())
		require.Contains(t, actionsInHistory(t, &outlogtest.Node{Node: n}), "run_now by ann (program)")
	})
}
