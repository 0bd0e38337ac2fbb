package scheduled_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/store"
)

func TestIdleScheduleWritesNothing(t *testing.T) {
	// It counts the calls of Update, because it depends on chance which of them share a commit.
	writesWith := func(opts node.Options) (writes uint64) {
		synctest.Test(t, func(t *testing.T) {
			n := outlogtest.New(t, outlogtest.With(opts), handling(doRoute("jobs", new(job).handle)))
			time.Sleep(30 * time.Second)
			n.Reopen(t.Context())
			time.Sleep(10 * time.Minute)
			writes = n.Store().Engine().Stats().Holds.Count
		})
		return writes
	}

	require.Equal(t, writesWith(node.Options{NoBroker: true}), writesWith(polling("@daily")))
}

func TestFirstScheduleOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isFull atomic.Bool
		opts := polling(eachMinute)
		opts.Dir = t.TempDir()
		opts.Engine.Failpoint = func(point string) error {
			if isFull.Load() && point == failpoint.StoreBeforeCommit {
				return store.ErrUnavailable
			}
			return nil
		}
		withoutSchedule := opts
		withoutSchedule.Schedules = nil
		var job job
		require.NoError(t, start(t, withoutSchedule, doRoute("jobs", job.handle)).Close())

		n, err := node.Open(t.Context(), opts)
		require.NoError(t, err)
		defer n.Close()
		require.Zero(t, count(t, n, `SELECT count(*) FROM outlog_schedules`), "Open needs no space")
		isFull.Store(true)
		require.NoError(t, n.Handle(doRoute("jobs", job.handle)))
		go func() { _ = n.Run(context.Background()) }()
		time.Sleep(90 * time.Second)
		isFull.Store(false)
		time.Sleep(time.Minute)

		require.Equal(t, []string{"00:02"}, job.succeeded.all())
	})
}

func TestOneRunAnHourPassesMaxDisk(t *testing.T) {
	testkit.OnlyInCI(t)
	synctest.Test(t, func(t *testing.T) {
		var clock skippingClock
		var job job
		opts := polling(eachMinute)
		opts.Now, opts.MaxDisk = clock.now, 64<<20
		n := outlogtest.New(t, outlogtest.With(opts), handling(doRoute("jobs", job.handle)),
			outlogtest.Schema(`CREATE TABLE filler AS SELECT zeroblob(62 << 20) AS content`))
		n.Reopen(t.Context())

		for range 15 {
			clock.skip(10 * time.Minute)
			n.Drain(t.Context())
		}

		require.Equal(t, []string{"00:10", "01:10", "02:10"}, job.succeeded.all())
		require.Contains(t, fmt.Sprint(n.Health(t.Context())), "schedule poll: it cannot run")
	})
}
