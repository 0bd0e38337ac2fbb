package scheduled_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/outlogtest"
	"outlog/store"
)

func TestOnDeadRunsForAReplacedRun(t *testing.T) {
	testkit.OnlyInCI(t)
	reactionsTo := func(t *testing.T, failure error) []string {
		poll, reaction := failingJob(failure), new(job)
		react := pollDue.Apply(func(ctx context.Context, _ *store.Tx, e run) error { return reaction.handle(ctx, e) })
		outlogtest.New(t, outlogtest.With(polling("*/10 * * * *")), handling(withRoutes("jobs", pollDue.Do(poll.handle).OnDead(react))))

		time.Sleep(25 * time.Minute)
		poll.repair()
		time.Sleep(20 * time.Minute)
		return reaction.succeeded.all()
	}

	inVirtualTime(t, "that is failing", func(t *testing.T) {
		require.Equal(t, []string{"00:10"}, reactionsTo(t, errDevice), "a retry of the second run succeeds")
	})
	inVirtualTime(t, "that is dead, but only once", func(t *testing.T) {
		require.Equal(t, []string{"00:10", "00:20"}, reactionsTo(t, consumer.Permanent(errDevice)))
	})
	inVirtualTime(t, "but not for one that has only waited", func(t *testing.T) {
		require.Empty(t, reactionsTo(t, consumer.Later(errDevice, 4*time.Minute)))
	})
}

func TestResetThatClearsTheRecordsOfRunsNeedsForce(t *testing.T) {
	inVirtualTime(t, "after a second run", func(t *testing.T) {
		record := func(ctx context.Context, _ run) error {
			return consumer.Then(ctx, func(context.Context, *store.Tx) error { return nil })
		}
		n := outlogtest.New(t, outlogtest.With(polling("*/10 * * * *")), handling(resettable(doRoute("jobs", record))))
		reset := func(force bool) error {
			return manage.Reset(t.Context(), n.Node, "jobs", consumer.ResetRequest{To: "beginning", Force: force})
		}

		time.Sleep(15 * time.Minute)
		require.NoError(t, reset(false), "the only run is repeated")

		time.Sleep(10 * time.Minute)
		require.ErrorContains(t, reset(false), "--force")
		require.NoError(t, reset(true))
	})
}
